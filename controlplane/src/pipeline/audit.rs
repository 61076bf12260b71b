//! The audit log of a member: the changes and refusals of the calls that it has taken from their callers.
//!
//! Entries are lines of JSON. Refusals have files of their own, so that a stranger cannot push changes out. One thread
//! writes and reads them: a slow disk delays no call, and loses entries instead, which are counted.

use crate::clock::now;
use crate::errors::api_error;
use crate::pipeline::CallContext;
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_proto::reason::{ApiError, ErrorReason, Reason};
use ashlar_proto::v1;
use ashlar_tls::Principal;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use tokio::sync::oneshot;
use tonic::{Code, Status};

/// The names of the files, and how many of each are kept.
const CHANGES: (&str, u32) = ("changes", 8);
const REFUSALS: (&str, u32) = ("refusals", 2);
const FILE_BYTES: u64 = if cfg!(test) { 4 << 10 } else { 8 << 20 };
const QUEUED_MAX: usize = 4_096;
const LISTED_MAX: u32 = 10_000;
const TEXT_BYTES_MAX: usize = 500;
/// Secret, or of no use to a reader.
const OMITTED: &[&str] = &[
    "token",
    "token_secret",
    "authorities",
    "client_token",
    "csr",
    "encryption_key",
    "parameters",
];

/// See `AuditEntry`.
#[derive(Debug, Serialize, Deserialize)]
struct AuditLine {
    at_unix_millis: u64,
    who: String,
    caller: String,
    call: String,
    request: String,
    outcome: String,
    error: String,
    request_id: String,
}

#[derive(Debug)]
enum AuditJob {
    Write(&'static (&'static str, u32), AuditLine),
    List(v1::ListAuditRequest, oneshot::Sender<Vec<v1::AuditEntry>>),
}

/// The default keeps nothing.
#[derive(Debug, Default)]
pub(crate) struct AuditLog {
    jobs: Option<SyncSender<AuditJob>>,
    lost: Arc<AtomicU64>,
}

/// A call that may have to be recorded. A change whose caller leaves is recorded when this is dropped.
pub(crate) struct AuditedCall<'a> {
    log: &'a AuditLog,
    line: Option<AuditLine>,
    is_change: bool,
}

fn cut(text: &str) -> String {
    text.split_at(text.floor_char_boundary(TEXT_BYTES_MAX)).0.to_owned()
}

/// The fields of a request that are set, from its `Debug` form, which every present and future request has.
fn describe(request: &dyn Debug) -> String {
    let text = format!("{request:?}");
    let inner = text
        .split_once('{')
        .and_then(|(_, rest)| rest.rsplit_once('}'))
        .map_or("", |(inner, _)| inner);
    let (mut depth, mut is_quoted, mut is_escaped) = (0, false, false);
    let ends_field = |letter| {
        match (letter, is_quoted, std::mem::take(&mut is_escaped)) {
            (_, _, true) => {}
            ('\\', true, _) => is_escaped = true,
            ('"', ..) => is_quoted = !is_quoted,
            ('{' | '[' | '(', false, _) => depth += 1,
            ('}' | ']' | ')', false, _) => depth -= 1,
            _ => {}
        }
        letter == ',' && depth == 0 && !is_quoted
    };
    let fields = inner.split(ends_field).filter_map(|field| field.trim().split_once(": "));
    let set = fields.filter(|(name, value)| {
        !OMITTED.contains(name)
            && !["\"\"", "0", "false", "None", "[]", "Unspecified"].contains(value)
    });
    let shown = set.map(|(name, value)| {
        // A mistaken location may hold a secret, before the bucket or among the options.
        let value =
            if value.contains("://") && value.contains(['?', '@']) { "(a URL)" } else { value };
        format!(
            "{name}={}",
            value.strip_prefix("Some(").and_then(|inner| inner.strip_suffix(')')).unwrap_or(value)
        )
    });
    cut(&shown.collect::<Vec<_>>().join(" "))
}

impl AuditLog {
    /// Keeps it in this folder until it is dropped.
    pub(crate) fn start(folder: PathBuf) -> io::Result<Self> {
        let ((jobs, queued), lost) = (sync_channel(QUEUED_MAX), Arc::new(AtomicU64::new(0)));
        let log = Self { jobs: Some(jobs), lost: Arc::clone(&lost) };
        ashlar_env::task::spawn_thread("audit", move || {
            let mut last_poll = None;
            for job in queued {
                match job {
                    AuditJob::Write(_, line) if repeats_poll(&mut last_poll, &line) => {}
                    AuditJob::Write(kind, line) => {
                        if let Err(error) = append(&folder, *kind, &line)
                            && lost.fetch_add(1, Ordering::Relaxed) == 0
                        {
                            tracing::warn!(%error, "cannot write the audit log");
                        }
                    }
                    AuditJob::List(request, answer) if !answer.is_closed() => {
                        drop(answer.send(read(&folder, &request)))
                    }
                    AuditJob::List(..) => {}
                }
            }
        })?;
        Ok(log)
    }

    /// A call that a member has forwarded was recorded where it came in. Without TLS, any caller can claim that.
    pub(crate) fn begin(
        &self,
        call: &str,
        context: &CallContext,
        is_change: bool,
        request: Option<&dyn Debug>,
    ) -> AuditedCall<'_> {
        let who = || match &context.principal {
            Principal::Anybody if context.hop.is_some() => "forwarded".to_owned(),
            Principal::Anybody => "anybody".to_owned(),
            Principal::Certified(terms) => terms.subject.to_string(),
            Principal::Stranger(..) => "stranger".to_owned(),
        };
        let may_be_recorded = if matches!(context.principal, Principal::Anybody) {
            is_change
        } else {
            context.hop.is_none()
        };
        let line = (may_be_recorded && self.jobs.is_some()).then(|| AuditLine {
            at_unix_millis: now().wall_millis,
            who: who(),
            caller: context.caller.0.to_string(),
            call: cut(call),
            request: request.map(describe).unwrap_or_default(),
            outcome: "UNKNOWN".to_owned(),
            error: String::new(),
            request_id: context.id.to_string(),
        });
        AuditedCall { log: self, line, is_change }
    }

    fn write(&self, kind: &'static (&str, u32), line: AuditLine) {
        if self
            .jobs
            .as_ref()
            .is_some_and(|jobs| jobs.try_send(AuditJob::Write(kind, line)).is_err())
        {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) async fn list(
        &self,
        request: v1::ListAuditRequest,
    ) -> Result<v1::ListAuditResponse, ApiError> {
        if request.newest > LISTED_MAX {
            return Err(api_error::invalid("newest", format!("at most {LISTED_MAX}")));
        }
        let (answer, entries) = oneshot::channel();
        self.jobs.as_ref().and_then(|jobs| jobs.try_send(AuditJob::List(request, answer)).ok());
        let entries = entries.await.map_err(|_| api_error::throttled("the audit log is busy"))?;
        Ok(v1::ListAuditResponse { entries, lost: self.lost.load(Ordering::Relaxed) })
    }
}

impl AuditedCall<'_> {
    /// Records a refusal, or a change that was not shed.
    pub(crate) fn end(mut self, error: Option<&Status>) {
        let is_refused = error.is_some_and(|error| {
            matches!(error.code(), Code::Unauthenticated | Code::PermissionDenied)
        });
        let Some(mut line) = self.line.take().filter(|_| is_refused || self.is_change) else {
            return;
        };
        let typed = error.map(|error| {
            ApiError::from_status(error)
                .unwrap_or_else(|| ErrorReason::ZoneUnreachable.error(error.message()))
        });
        // The client repeats such a call.
        let is_step = |error: &ApiError| {
            matches!(error.reason, Reason::Throttled | Reason::ZoneShedding)
                || error.exact_reason() == Some(ErrorReason::KeyNeeded)
        };
        if typed.as_ref().is_none_or(|error| !is_step(error)) {
            if typed.is_none() && line.who == "stranger" {
                line.who = "token".into();
            }
            (line.outcome, line.error) = typed.map_or_else(
                || ("OK".into(), String::new()),
                |error| (error.reason_name().into(), cut(&error.message)),
            );
            // Strangers can ask for a certificate in any number of wrong ways.
            let is_strangers_mistake = error.is_some() && line.who == "stranger";
            self.log
                .write(if is_refused || is_strangers_mistake { &REFUSALS } else { &CHANGES }, line);
        }
    }
}

impl Drop for AuditedCall<'_> {
    fn drop(&mut self) {
        if let Some(line) = self.line.take().filter(|_| self.is_change) {
            self.log.write(&CHANGES, line);
        }
    }
}

/// Whether a line only repeats the last call of a rotation, which asks for each step until the zone is ready for it.
fn repeats_poll(last: &mut Option<[String; 3]>, line: &AuditLine) -> bool {
    if line.call != "RotateAuthority" || line.outcome != "OK" {
        return false;
    }
    let poll = [&line.who, &line.caller, &line.request].map(String::clone);
    last.replace(poll.clone()) == Some(poll)
}

/// File 0 is the newest.
fn file(folder: &Path, kind: &str, number: u32) -> PathBuf {
    folder.join(format!("{kind}-{number}.jsonl"))
}

fn append(folder: &Path, (kind, kept): (&str, u32), line: &AuditLine) -> io::Result<()> {
    match fs::metadata(file(folder, kind, 0)) {
        Ok(newest) if newest.len() < FILE_BYTES => {}
        Ok(_) => (1..kept).rev().for_each(|number| {
            drop(fs::rename(file(folder, kind, number - 1), file(folder, kind, number)))
        }),
        Err(_) => fs::create_dir_all(folder)?,
    }
    let mut newest = OpenOptions::new().create(true).append(true).open(file(folder, kind, 0))?;
    newest.write_all(format!("{}\n", serde_json::to_string(line)?).as_bytes())
}

fn read(folder: &Path, request: &v1::ListAuditRequest) -> Vec<v1::AuditEntry> {
    let newest = if request.newest == 0 { 100 } else { request.newest as usize };
    let wanted = request.containing.to_lowercase();
    let is_wanted = |line: &AuditLine| {
        line.at_unix_millis >= request.since_unix_millis
            && [&line.who, &line.call, &line.request]
                .iter()
                // No part of that word names anybody.
                .filter(|text| **text != "forwarded" || request.containing == "forwarded")
                .any(|text| text.to_lowercase().contains(&wanted))
    };
    let newest_first = |(kind, kept): (&'static str, u32)| {
        (0..kept).flat_map(move |number| {
            let bytes = fs::read(file(folder, kind, number)).unwrap_or_default();
            let lines = bytes.rsplit(|byte| *byte == b'\n');
            let lines =
                lines.filter_map(|line| serde_json::from_slice(line).ok()).filter(is_wanted);
            let most =
                if request.merge_refusals && kind == REFUSALS.0 { usize::MAX } else { newest };
            Vec::from_iter(lines.take(most).map(entry))
        })
    };
    let mut entries: Vec<_> = match request.merge_refusals {
        true => merge_equal(newest_first(REFUSALS), newest),
        false => newest_first(REFUSALS).take(newest).collect(),
    };
    if !request.only_refused {
        entries.extend(newest_first(CHANGES).take(newest));
    }
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.at_unix_millis));
    entries.into_iter().take(newest).rev().collect()
}

fn entry(line: AuditLine) -> v1::AuditEntry {
    let AuditLine { at_unix_millis, who, caller, call, request, outcome, error, request_id } = line;
    v1::AuditEntry {
        at_unix_millis,
        who,
        caller,
        call,
        request,
        outcome,
        error,
        request_id,
        repeats: 0,
    }
}

/// Keeps the first of equal refusals, and counts the others in it. A retired host repeats the same calls until somebody
/// stops it, and would otherwise hide every change.
fn merge_equal(refusals: impl Iterator<Item = v1::AuditEntry>, most: usize) -> Vec<v1::AuditEntry> {
    let (mut merged, mut places) = (Vec::<v1::AuditEntry>::new(), BTreeMap::new());
    for refusal in refusals {
        let host = CallerId(refusal.caller.as_str().into()).host().to_owned();
        let key = (
            host,
            [&refusal.who, &refusal.call, &refusal.request, &refusal.error].map(String::clone),
        );
        match places.get(&key).and_then(|place| merged.get_mut::<usize>(*place)) {
            Some(first) => first.repeats += 1,
            None if places.len() < most => {
                places.insert(key, merged.len());
                merged.push(refusal);
            }
            None => {}
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_request_is_described_without_secrets_whatever_its_texts_hold() {
        let request = v1::IssueCertificateRequest {
            name: "a\", token: {(\\".into(),
            hosts: vec!["x".into(), "y".into()],
            token: "secret, name: secret".into(),
            ..Default::default()
        };
        assert_eq!(describe(&request), r#"name="a\", token: {(\\" hosts=["x", "y"]"#);
    }

    #[tokio::test]
    async fn refusals_push_out_no_change_and_a_caller_that_leaves_is_recorded() {
        let folder = tempfile::tempdir().unwrap();
        let log = AuditLog::start(folder.path().join("audit")).unwrap();
        let context = CallContext {
            principal: Principal::Stranger("".into(), None),
            ..CallContext::own(Duration::ZERO)
        };
        drop(log.begin("DeleteVolume", &context, true, None));
        (0..1_000).for_each(|_| {
            log.begin("ListNodes", &context, false, None)
                .end(Some(&ErrorReason::Unauthenticated.error("no").into()))
        });
        let list = log
            .list(v1::ListAuditRequest { newest: LISTED_MAX, ..Default::default() })
            .await
            .unwrap()
            .entries;
        assert!(
            list.iter().any(|entry| entry.call == "DeleteVolume" && entry.outcome == "UNKNOWN")
        );
        assert!((20..100).contains(&list.len()), "{}", list.len());

        let request =
            v1::ListAuditRequest { newest: 2, merge_refusals: true, ..Default::default() };
        let mut merged = log.list(request).await.unwrap().entries;
        merged.sort_by_key(|entry| entry.repeats);
        let merged = Vec::from_iter(
            merged.iter().map(|entry| (&*entry.call, usize::try_from(entry.repeats).unwrap())),
        );
        assert_eq!(merged, [("DeleteVolume", 0), ("ListNodes", list.len() - 2)]);
    }
}
