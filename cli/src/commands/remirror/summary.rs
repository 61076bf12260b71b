//! The rebuild summary in `status`: how many chunks have missing or filling replicas, and the time remaining.

use ashlar_cli_base::duration;
use ashlar_cli_base::render::counted;
use ashlar_proto::v1;
use serde::Serialize;

/// What is left to do in a zone.
#[derive(Debug, Serialize)]
pub(crate) struct RemainingWork {
    /// Chunks with a missing or filling replica.
    chunks: u32,
    /// Of these, the chunks whose fill is running or queued.
    filling: u32,
    /// Estimated time remaining at the last minute's rate; absent if no chunk was restored in that minute.
    #[serde(skip_serializing_if = "Option::is_none")]
    left_millis: Option<u64>,
}

impl RemainingWork {
    /// Built from a zone's status; `None` if no work remains, or the member does not know.
    pub(crate) fn of(status: &v1::GetStatusResponse) -> Option<Self> {
        let budget = status.remirror_budget.as_ref().filter(|budget| budget.chunks > 0)?;
        let left_millis = Some(budget.left_millis).filter(|left| *left > 0);
        Some(Self { chunks: budget.chunks, filling: budget.filling, left_millis })
    }

    /// In one line.
    pub(crate) fn sentence(&self) -> String {
        let Self { chunks, filling, left_millis } = self;
        let next = match left_millis {
            // While no fill is running, the earlier rate predicts nothing.
            Some(left) if *filling > 0 => format!("about {} left", duration::age(*left)),
            Some(_) | None => {
                "next: `ashlar remirror list` shows what they are waiting for".to_owned()
            }
        };
        let chunks = counted(*chunks, "chunk", "chunks");
        format!("replicas to rebuild: {chunks}, {filling} in progress; {next}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_has_an_estimate_once_something_was_done() {
        let rest = |chunks, left_millis| {
            let budget =
                v1::RemirrorBudget { chunks, filling: 4, left_millis, ..Default::default() };
            let remirror_budget = Some(budget);
            RemainingWork::of(&v1::GetStatusResponse { remirror_budget, ..Default::default() })
        };
        assert!(rest(0, 0).is_none());
        let said = |left_millis| rest(12, left_millis).unwrap().sentence();
        assert!(said(3_000).ends_with("rebuild: 12 chunks, 4 in progress; about 3 s left"));
        assert!(said(0).contains("remirror list"), "{}", said(0));
    }

    #[test]
    fn chunks_that_only_wait_get_no_estimate() {
        let said = RemainingWork { chunks: 4, filling: 0, left_millis: Some(41_000) }.sentence();
        assert!(said.ends_with("shows what they are waiting for"), "{said}");
    }
}
