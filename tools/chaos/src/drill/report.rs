//! The result of a drill, as data and as one HTML page.

use std::collections::BTreeMap;

use serde::Serialize;

use super::{Abort, DrillError, Preview};
use crate::report::{RunReport, escape, mark, page};
use crate::run::ChaosError;

/// Result of a drill.
#[derive(Clone, Debug, Serialize)]
pub struct DrillReport {
    /// Its scope and limits.
    pub preview: Preview,
    /// Whether it was not aborted, and every check passed.
    pub passed: bool,
    /// How long it took.
    pub seconds: f64,
    /// Why and when it was aborted; `None` if it was not.
    pub aborted: Option<Abort>,
    /// The longest read of each watched volume in seconds, by its name.
    pub longest_reads: BTreeMap<String, f64>,
    /// The events, in order.
    pub log: Vec<String>,
    /// The verdict on the drill's own volume; `None` if it was aborted first.
    pub verdict: Option<RunReport>,
}

impl DrillReport {
    /// The report as one HTML page.
    #[must_use]
    pub fn html(&self) -> String {
        let Preview { scenario, about, zone, backend, may_strike, .. } = &self.preview;
        let mut content = format!(
            "<p>{}</p>\n<p>{} in zone {} ({backend}), after {:.0} s.</p>\n",
            escape(about),
            mark(self.passed),
            escape(zone),
            self.seconds,
        );
        if let Some(abort) = &self.aborted {
            content.push_str(&format!("<p>{}</p>\n", escape(&abort.to_string())));
        }
        content.push_str(&format!("<p>Allowed targets: {}.</p>\n", escape(&may_strike.join(", "))));
        content.push_str("<table><tr><th>Watched volume<th>Longest read</tr>\n");
        for (volume, longest) in &self.longest_reads {
            let row = format!("<tr><td>{}<td>{longest:.1} s</tr>\n", escape(volume));
            content.push_str(&row);
        }
        content.push_str("</table>\n<pre>");
        for line in &self.log {
            content.push_str(&format!("{}\n", escape(line)));
        }
        content.push_str("</pre>\n");
        if let Some(verdict) = &self.verdict {
            content.push_str(&verdict.content());
        }
        page(&format!("ashlar chaos: drill {scenario}"), &content)
    }
}

/// The verdict of a drill; none if it was aborted. By now every fault is healed or reported as remaining.
pub(super) fn concluded(
    outcome: Result<RunReport, ChaosError>,
    aborted: &mut Option<Abort>,
    now_seconds: f64,
) -> Result<Option<RunReport>, DrillError> {
    let (verdict, left) = match outcome {
        Ok(report) => (Some(report), None),
        Err(ChaosError::Stopped(_)) if aborted.is_some() => (None, None),
        Err(ChaosError::Left(error)) if aborted.is_some() => (None, Some(format!("{error:#}"))),
        Err(error) => return Err(error.into()),
    };
    if let Some(abort) = aborted {
        if left.is_none() {
            abort.healed_seconds.get_or_insert(now_seconds);
        }
        abort.left = left;
    }
    Ok(verdict)
}

#[cfg(test)]
mod tests {
    use super::super::AbortLimit;
    use super::super::rules::Rules;
    use super::super::scope::Scope;
    use super::*;
    use crate::region::backends::BackendKind;
    use crate::report::tests::report;

    fn abort(healed_seconds: Option<f64>) -> Option<Abort> {
        let (limit, found) = (AbortLimit::Stopped, "<it> was stopped".to_owned());
        Some(Abort { limit, found, noticed_seconds: 5.0, healed_seconds, left: None })
    }

    #[test]
    fn the_end_of_an_aborted_drill_says_what_is_healed() {
        let mut stopped = abort(Some(5.25));
        assert!(concluded(Err(ChaosError::Stopped(None)), &mut stopped, 9.0).unwrap().is_none());
        let stopped = stopped.unwrap();
        assert!(stopped.is_in_time());
        let text = "aborted after 5.0 s (stopped): <it> was stopped; every fault was healed 250 ms \
                    later";
        assert_eq!(stopped.to_string(), text);
        // The second attempt healed it.
        let mut late = abort(None);
        concluded(Err(ChaosError::Stopped(None)), &mut late, 9.0).unwrap();
        let late = late.unwrap();
        assert_eq!((late.healed_seconds, late.is_in_time()), (Some(9.0), false));
        let mut left = abort(None);
        let why = anyhow::anyhow!("node-1 does not start");
        concluded(Err(ChaosError::Left(why)), &mut left, 9.0).unwrap();
        let left = left.unwrap();
        assert!(!left.is_in_time() && left.healed_seconds.is_none());
        assert!(left.to_string().ends_with("; cleanup is incomplete: node-1 does not start"));
    }

    #[test]
    fn a_drill_that_passed_no_limit_ends_as_any_run() {
        assert!(concluded(Ok(report()), &mut None, 9.0).unwrap().is_some());
        let busy = concluded(Err(ChaosError::Busy), &mut None, 9.0).unwrap_err();
        assert!(matches!(busy, DrillError::Run(ChaosError::Busy)), "{busy}");
    }

    #[test]
    fn the_page_has_the_limit_the_log_and_the_verdict() {
        let preview = Preview {
            scenario: "kill-primary".to_owned(),
            about: String::new(),
            backend: BackendKind::Processes,
            zone: "a".to_owned(),
            may_strike: vec!["node-1".to_owned()],
            faults: Vec::new(),
            volumes: Vec::new(),
            other_volumes: 0,
            unknown_volumes: 0,
            seconds_max: 60.0,
            stall_max_seconds: 10.0,
            scope: Scope::default(),
            rules: Rules::default(),
            places: Vec::new(),
        };
        let drill = DrillReport {
            preview,
            passed: false,
            seconds: 9.0,
            aborted: abort(Some(5.25)),
            longest_reads: BTreeMap::from([("de<mo>".to_owned(), 1.5)]),
            log: vec!["kill <node-1>".to_owned()],
            verdict: Some(report()),
        };
        let page = drill.html();
        assert!(page.contains("(stopped): &lt;it&gt; was stopped; every"), "{page}");
        assert!(page.contains("<td>de&lt;mo&gt;<td>1.5 s"), "{page}");
        assert!(page.contains("kill &lt;node-1&gt;") && page.contains("<svg"), "{page}");
    }
}
