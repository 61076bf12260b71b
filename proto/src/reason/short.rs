//! Truncates an error to fit in gRPC trailers.
//!
//! Some texts grow with the number of nodes, or echo the caller's input. Clients are only guaranteed to accept 8 KiB of
//! trailers; beyond their limit, they see a broken connection instead of the reason.

use super::ApiError;

/// Most bytes that the texts of a refusal take in trailers. The rest of 8 KiB is for names and numbers.
const TRAILERS_BYTES_MAX: usize = 7 << 10;
/// Truncation lengths, tried from the longest until all texts fit.
const TEXT_BYTES: [usize; 6] = [2_048, 1_024, 512, 256, 128, 64];
/// Maximum entries per list of violations in a truncated error.
const VIOLATIONS_MAX: usize = 8;
/// Space reserved for the note about what was omitted.
const NOTE_BYTES: usize = 32;

impl ApiError {
    /// The same refusal with texts that fit in trailers.
    pub(super) fn short(&self) -> Self {
        let mut short = self.clone();
        for bytes_max in TEXT_BYTES {
            if short.trailers_bytes() <= TRAILERS_BYTES_MAX {
                break;
            }
            // Always truncate from the full text, so that omissions are counted once.
            short = self.clone();
            short.cut(bytes_max);
        }
        short
    }

    /// An upper bound for the texts in trailers. The message is there twice: escaped, and in the details, which are
    /// in base64.
    fn trailers_bytes(&self) -> usize {
        let escaped = |byte: u8| if byte.is_ascii_alphanumeric() { 1 } else { 3 };
        let message: usize = self.message.bytes().map(escaped).sum();
        let pairs = self.metadata.iter().chain(self.fields.iter().map(|(a, b)| (a, b)));
        let pairs = pairs.chain(self.quotas.iter().map(|(a, b)| (a, b)));
        // Each pair has tags and lengths too.
        let details: usize = pairs.map(|(name, text)| name.len() + text.len() + 16).sum();
        message + (self.message.len() + details).div_ceil(3) * 4
    }

    fn cut(&mut self, bytes_max: usize) {
        self.fields.truncate(VIOLATIONS_MAX);
        self.quotas.truncate(VIOLATIONS_MAX);
        let violations = self.fields.iter_mut().chain(&mut self.quotas).map(|(_, text)| text);
        for text in violations.chain(self.metadata.values_mut()).chain([&mut self.message]) {
            if text.len() > bytes_max {
                *text = without_middle(text, bytes_max);
            }
        }
    }
}

/// Shortens a text that exceeds `bytes_max` bytes. From a list, whole items are omitted and counted.
fn without_middle(text: &str, bytes_max: usize) -> String {
    let kept = bytes_max.saturating_sub(NOTE_BYTES);
    let end_bytes = kept / 4;
    let start_end = (0..=kept - end_bytes).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
    let end_start = (text.len().saturating_sub(end_bytes)..text.len())
        .find(|at| text.is_char_boundary(*at))
        .unwrap_or(text.len());
    let (start, end) =
        (text.get(..start_end).unwrap_or_default(), text.get(end_start..).unwrap_or_default());
    for separator in ["; ", ", "] {
        if let (Some((start, _)), Some((_, end))) =
            (start.rsplit_once(separator), end.split_once(separator))
        {
            let count = |text: &str| text.matches(separator).count();
            // As many items as separators between them, less the one that the two ends share.
            let more = count(text).saturating_sub(count(start) + count(end) + 1);
            return format!("{start}{separator}and {more} more{separator}{end}");
        }
    }
    let more = text.get(start_end..end_start).unwrap_or_default().chars().count();
    format!("{start}...({more} more characters)...{end}")
}

#[cfg(test)]
mod tests {
    use super::super::Reason;
    use super::*;

    /// The size of the trailers, as hyper and gRPC count it.
    fn trailers_bytes(error: &ApiError) -> usize {
        let answer = error.to_status().into_http::<()>();
        answer.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + 32).sum()
    }

    #[test]
    fn a_refusal_that_names_every_node_of_a_large_zone_fits_in_trailers() {
        let causes: Vec<String> =
            (1..=500).map(|node| format!("node-{node}: 0 bytes free, 67108864 needed")).collect();
        let text = format!("no room in zone a: {}; delete something", causes.join("; "));
        let error = ApiError::new(Reason::InsufficientVolumeCapacity, text.clone())
            .with("cause", causes.join("; "))
            .with("node", "7")
            .quota("zone a", text);
        assert!(trailers_bytes(&error) < 8 << 10, "{}", trailers_bytes(&error));
        let told = ApiError::from_status(&error.to_status()).unwrap();
        assert!(told.message.starts_with("no room in zone a: node-1: 0 bytes free"), "{told:?}");
        assert!(told.message.ends_with("delete something"), "{told:?}");
        assert!(told.message.contains("; and 4") && told.message.contains(" more; "), "{told:?}");
        assert_eq!(told.metadata.get("node").map(String::as_str), Some("7"));
    }

    #[test]
    fn a_refusal_that_repeats_a_long_name_fits_in_trailers() {
        for name in ["x".repeat(6_000), "\u{e4}".repeat(6_000), "x, ".repeat(6_000)] {
            let error =
                ApiError::field(Reason::VolumeNotFound, "volume", format!("no {name} here"))
                    .with("volume", name);
            assert!(trailers_bytes(&error) < 8 << 10, "{}", trailers_bytes(&error));
            let told = ApiError::from_status(&error.to_status()).unwrap();
            assert!(told.message.starts_with("volume: no ") && told.message.ends_with(" here"));
        }
    }

    #[test]
    fn what_is_left_out_of_a_list_is_counted() {
        let items: Vec<String> = (0..100).map(|item| format!("{item:02}")).collect();
        let short = without_middle(&items.join(", "), 72);
        assert!(short.len() <= 72, "{short}");
        let left = short.split(", ").filter(|item| item.len() == 2).count();
        assert!(short.contains(&format!(", and {} more, ", 100 - left)), "{short}");
    }
}
