//! Describes the client that has a volume attached, and the effect of taking the volume from it.

use ashlar_cli_base::duration;

use super::AttachmentView;

/// Clients, even idle ones, call the control plane every 5 s with a timeout of 4 s. Longer silence indicates a problem.
const SILENT_AFTER_MILLIS: u64 = 15_000;

/// The client's last contact, as the end of a sentence. Empty if the responding member does not track clients.
pub(super) fn heard(attachment: &AttachmentView) -> String {
    match (attachment.heard_millis_ago, attachment.unheard_millis) {
        (Some(millis), _) => format!(", last heard from {} ago", duration::age(millis)),
        (None, 0) => String::new(),
        (None, millis) if millis < SILENT_AFTER_MILLIS => ", not heard from yet".to_owned(),
        // Since the client attached, or since the current leader took over.
        (None, millis) => format!(", not heard from for {}", duration::age(millis)),
    }
}

/// One line on what `--force` would do, and why the client is silent, if it is. `None` if the responding member does
/// not track clients.
pub(super) fn sentence(volume: &str, attachment: &AttachmentView) -> Option<String> {
    let client = ashlar_env::printable::line(&attachment.client_name);
    let silence = match (attachment.heard_millis_ago, attachment.unheard_millis) {
        (None, 0) => return None,
        (Some(millis), _) if millis >= SILENT_AFTER_MILLIS => {
            format!(
                "{client} is down, cut off from the control plane, or its attach daemon is not running; "
            )
        }
        (None, millis) if millis >= SILENT_AFTER_MILLIS => {
            format!(
                "{client} is down, cut off from the control plane, or runs an earlier release; "
            )
        }
        (Some(_) | None, _) => String::new(),
    };
    Some(format!(
        "{silence}`ashlar attach {volume} --force` fences {client}: it can no longer write, and its unsynced \
         writes are lost"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_proto::v1;

    fn attachment(heard_millis_ago: Option<u64>, unheard_millis: u64) -> AttachmentView {
        let client_name = "vm".to_owned();
        let attachment =
            v1::Attachment { client_name, heard_millis_ago, unheard_millis, ..Default::default() };
        AttachmentView::from(&attachment)
    }

    #[test]
    fn an_attachment_says_when_its_client_was_heard_from() {
        let said = |heard, unheard| super::heard(&attachment(heard, unheard));
        assert_eq!(said(Some(4_900), 0), ", last heard from 4 s ago");
        assert_eq!(said(Some(180_000), 0), ", last heard from 3 min ago");
        assert_eq!(said(None, 3_000), ", not heard from yet");
        assert_eq!(said(None, 18_000), ", not heard from for 18 s");
        assert_eq!(said(None, 0), "");
    }

    #[test]
    fn only_a_silent_client_is_said_to_be_down_and_force_is_explained_in_one_line() {
        let said = |heard, unheard| sentence("db", &attachment(heard, unheard));
        for there in [said(Some(4_900), 0), said(None, 3_000)].map(Option::unwrap) {
            assert!(there.starts_with("`ashlar attach db --force` fences vm: "));
        }
        for silent in [said(Some(75_000), 0), said(None, 60_000)].map(Option::unwrap) {
            assert!(silent.starts_with("vm is down, ") && silent.contains("; `ashlar attach db"));
            assert_eq!(silent.lines().count(), 1);
        }
        assert_eq!(said(None, 0), None);
    }
}
