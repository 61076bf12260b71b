//! How operations are printed.

use ashlar_cli_base::connect::unix_millis;
use ashlar_cli_base::duration;
use ashlar_cli_base::render::{Show, bar, columns, date};
use ashlar_proto::v1;
use serde::Serialize;

/// An operation.
#[derive(Debug, Serialize)]
pub(super) struct OperationView {
    id: String,
    kind: String,
    subject: String,
    state: &'static str,
    /// Empty once it has finished.
    step: String,
    worker: String,
    phase: String,
    done: u64,
    total: u64,
    waits_for: String,
    result: String,
    error: String,
    created_unix_millis: u64,
    /// Not in lists.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    steps: Vec<StepView>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    history: Vec<AttemptView>,
}

#[derive(Debug, Serialize)]
struct StepView {
    name: String,
    compensation: bool,
    done: bool,
    failures: u32,
    attempts_max: u32,
    backoff_millis: u64,
    deadline_millis: u64,
}

#[derive(Debug, Serialize)]
struct AttemptView {
    attempt: u32,
    step: String,
    worker: String,
    ended_unix_millis: u64,
    error: String,
}

impl From<v1::Operation> for OperationView {
    fn from(operation: v1::Operation) -> Self {
        let state = match operation.state() {
            v1::OperationState::Unspecified => "unknown",
            v1::OperationState::Pending => "pending",
            v1::OperationState::Running => "running",
            v1::OperationState::Succeeded => "succeeded",
            v1::OperationState::Failed => "failed",
            v1::OperationState::Cancelled => "cancelled",
            v1::OperationState::DeadLetter => "dead-letter",
        };
        let v1::OperationProgress { phase, done, total, .. } =
            operation.progress.unwrap_or_default();
        let step = |step| {
            let v1::OperationStep {
                name,
                compensation,
                done,
                failures,
                attempts_max,
                backoff_millis,
                deadline_millis,
                ..
            } = step;
            StepView {
                name,
                compensation,
                done,
                failures,
                attempts_max,
                backoff_millis,
                deadline_millis,
            }
        };
        let attempt = |v1::OperationAttempt { step, attempt, worker, ended_unix_millis, error }| {
            AttemptView { attempt, step, worker, ended_unix_millis, error }
        };
        Self {
            id: operation.id,
            kind: operation.kind,
            subject: operation.subject,
            state,
            step: operation.step,
            worker: operation.worker,
            phase,
            done,
            total,
            waits_for: operation.waits_for,
            result: operation.result,
            error: operation.error,
            created_unix_millis: operation.created_unix_millis,
            steps: operation.steps.into_iter().map(step).collect(),
            history: operation.history.into_iter().map(attempt).collect(),
        }
    }
}

impl OperationView {
    fn progress(&self) -> String {
        let bar = if self.total > 0 { bar(self.done, self.total) } else { String::new() };
        format!("{bar} {}", self.phase).trim().to_owned()
    }

    /// The one thing to say about it in a list.
    fn note(&self) -> String {
        let waits = if self.waits_for.is_empty() {
            String::new()
        } else {
            format!("waits for {}", self.waits_for)
        };
        let notes = [self.progress(), self.error.clone(), waits, self.result.clone()];
        notes.into_iter().find(|note| !note.is_empty()).unwrap_or_default()
    }

    fn state_of(&self, step: &StepView) -> &'static str {
        match step.done {
            true => "done",
            false if step.name == self.step => self.state,
            false => "",
        }
    }
}

impl Show for OperationView {
    fn table(&self) -> String {
        let started = Some(self.created_unix_millis).filter(|at| *at > 0).map(date);
        let fields = [
            ("id", self.id.clone()),
            ("kind", self.kind.clone()),
            ("subject", self.subject.clone()),
            ("started", started.unwrap_or_default()),
            ("state", self.state.to_owned()),
            ("step", self.step.clone()),
            ("worker", self.worker.clone()),
            ("progress", self.progress()),
            ("waits for", self.waits_for.clone()),
            ("result", self.result.clone()),
            ("error", self.error.clone()),
        ];
        let fields = fields.into_iter().filter(|(_, value)| !value.is_empty());
        let mut text =
            columns(["FIELD", "VALUE"], fields.map(|(name, value)| [name.to_owned(), value]));
        if !self.history.is_empty() {
            let row = |one: &AttemptView| {
                let outcome = if one.error.is_empty() { "done" } else { &one.error };
                [
                    &one.attempt.to_string(),
                    &one.step,
                    &one.worker,
                    &date(one.ended_unix_millis),
                    outcome,
                ]
                .map(str::to_owned)
            };
            let header = ["ATTEMPT", "STEP", "WORKER", "ENDED", "OUTCOME"];
            text = format!("{text}\n\n{}", columns(header, self.history.iter().map(row)));
        }
        if self.state == "dead-letter" {
            let id = &self.id;
            text = format!(
                "{text}\n\nnext: remove the cause and run `ashlar operation redrive {id}`, or `discard` it"
            );
        }
        text
    }
}

/// Operations, oldest first in each zone.
#[derive(Debug, Serialize)]
pub(super) struct OperationList {
    pub(super) operations: Vec<OperationView>,
}

impl Show for OperationList {
    fn table(&self) -> String {
        if self.operations.is_empty() {
            return "no operations".to_owned();
        }
        let row = |one: &OperationView| {
            let age = match one.created_unix_millis {
                0 => String::new(),
                at => duration::age(unix_millis().saturating_sub(at)),
            };
            [&one.id, &one.kind, &one.subject, one.state, &one.step, &age, &one.note()]
                .map(str::to_owned)
        };
        columns(
            ["ID", "KIND", "SUBJECT", "STATE", "STEP", "AGE", "NOTE"],
            self.operations.iter().map(row),
        )
    }
}

/// The steps of an operation, as text or for Graphviz.
#[derive(Debug, Serialize)]
pub(super) struct OperationGraph {
    #[serde(flatten)]
    pub(super) operation: OperationView,
    #[serde(skip)]
    pub(super) dot: bool,
}

impl StepView {
    fn rule(&self) -> String {
        if self.attempts_max == 0 {
            return String::new();
        }
        let deadline = match self.deadline_millis {
            0 => "no deadline".to_owned(),
            millis => format!("fails after {} without progress", duration::age(millis)),
        };
        let backoff = duration::age(self.backoff_millis);
        format!(
            "{} of {} attempts failed, backoff from {backoff}, {deadline}",
            self.failures, self.attempts_max
        )
    }
}

impl Show for OperationGraph {
    fn table(&self) -> String {
        let operation @ OperationView { id, kind, state, steps, .. } = &self.operation;
        let mut lines = vec![if self.dot {
            format!("digraph {id:?} {{")
        } else {
            format!("{kind} {id}: {state}")
        }];
        let forward: Vec<&StepView> = steps.iter().filter(|step| !step.compensation).collect();
        for (index, step) in steps.iter().enumerate() {
            let (name, state, rule) = (&step.name, operation.state_of(step), step.rule());
            if !self.dot {
                lines.push(
                    if step.compensation { "\non failure or cancellation:" } else { "  |" }
                        .to_owned(),
                );
                lines.push(format!("  {name:<9} {state:<12} {rule}").trim_end().to_owned());
                continue;
            }
            lines.push(format!(
                "  {name:?} [shape=box, label={:?}];",
                format!("{name}\n{state}\n{rule}")
            ));
            let (first, style) = if step.compensation {
                (0, " [style=dashed]")
            } else {
                (index.saturating_sub(1), "")
            };
            let before = forward.iter().take(index).skip(first);
            lines.extend(before.map(|from| format!("  {:?} -> {name:?}{style};", from.name)));
        }
        lines.extend(self.dot.then(|| "}".to_owned()));
        lines.join("\n")
    }
}
