//! What callers may rely on: reasons are unique, and their details survive the wire.

use super::*;

#[test]
fn every_reason_survives_the_wire_with_its_details() {
    for reason in ErrorReason::ALL {
        let error = ApiError { fields: vec![("size".into(), "is 0".into())], ..reason.error("no") }
            .with("leader", "2")
            .retry_after(Duration::from_millis(250))
            .quota("zone a", "no node has 3 GiB");
        let status = error.to_status();
        assert_eq!(status.code(), reason.code());
        let info = status.get_details_error_info().unwrap();
        assert_eq!((info.reason.as_str(), error.exact_reason()), (reason.text(), Some(*reason)));
        assert!(!info.metadata.contains_key(EXACT_REASON));
        assert_eq!(info.metadata.get("aws_code").map_or("", String::as_str), reason.aws_code());
        assert_eq!(ApiError::from_status(&status), Some(error));
    }
}

#[test]
fn every_reason_is_upper_snake_unique_and_has_an_exit_code() {
    for (at, reason) in ErrorReason::ALL.iter().enumerate() {
        let text = reason.text();
        assert!(text.len() <= 63);
        assert!(text.bytes().all(|b| b.is_ascii_uppercase() || b == b'_'), "{text}");
        assert!(
            ErrorReason::ALL.iter().skip(at + 1).all(|other| other.text() != text),
            "{text} twice"
        );
        assert_eq!(ErrorReason::from_text(text), Some(*reason));
        assert_ne!(exit_code(reason.code()), 0);
    }
}

#[test]
fn a_status_of_somebody_else_is_no_error_of_ours() {
    assert_eq!(ApiError::from_status(&Status::unavailable("connection reset")), None);
    let foreign = ErrorDetails::with_error_info("NOT_LEADER", "example.com", HashMap::new());
    let status = Status::with_error_details(Code::Unavailable, "other", foreign);
    assert_eq!(ApiError::from_status(&status), None);
}

#[test]
fn an_unknown_reason_keeps_its_name_code_and_details_when_it_is_passed_on() {
    for code in [Code::PermissionDenied, Code::NotFound, Code::Unavailable] {
        let metadata = [("role", "reader"), (EXACT_REASON, "FENCED")];
        let metadata = metadata.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let details = ErrorDetails::with_error_info("NEWER", ERROR_DOMAIN, metadata);
        let error =
            ApiError::from_status(&Status::with_error_details(code, "no", details)).unwrap();
        assert_eq!((error.reason_name(), error.code()), ("NEWER", code));
        assert_eq!((error.exact_reason(), error.reason), (None, Reason::NotBuilt));
        assert_eq!((error.details().count(), error.is_transient()), (1, code == Code::Unavailable));
        assert_eq!(ApiError::from_status(&error.to_status()), Some(error));
    }
}

#[test]
fn a_released_program_sees_the_closest_reason() {
    let error = AddedReason::RescuePending.error("not now");
    assert_eq!(
        (error.reason, error.reason_text()),
        (Reason::MemberChangePending, "RESCUE_PENDING")
    );
    assert_eq!(error.added_reason(), Some(AddedReason::RescuePending));
    assert_eq!(ErrorReason::Fenced.error("no").added_reason(), None);
}

#[test]
fn the_manual_gives_every_reason_its_code_and_a_meaning() {
    let page = include_str!("../../../docs/reference/errors.md");
    let rows = page.lines().skip_while(|line| *line != "| reason | gRPC code | meaning |").skip(2);
    let rows: Vec<&str> = rows.take_while(|line| !line.is_empty()).collect();
    for reason in ErrorReason::ALL {
        let head = format!("| `{}` | {:?} |", reason.text(), reason.code());
        let meaning = rows.iter().find_map(|row| row.strip_prefix(&head)).unwrap_or_default();
        assert!(
            meaning.contains(char::is_alphabetic),
            "docs/reference/errors.md lacks the row {head}"
        );
    }
    assert_eq!(rows.len(), ErrorReason::ALL.len(), "docs/reference/errors.md has a row too many");
}
