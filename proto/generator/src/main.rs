//! Writes `proto/generated` from the schema in `proto/ashlar/v1`. Run it after each change there:
//!
//! ```console
//! $ cargo run --manifest-path proto/generator/Cargo.toml
//! ```
//!
//! The result is checked in, so that a build of Ashlar needs neither `protoc` nor the crates that
//! stand in for it. Its first line has fingerprints of the schema and of itself; `cargo xtask tidy`
//! compares them (`xtask/src/tidy/generated.rs`).

use prost::Message;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

const SCHEMA: &str = "ashlar/v1";
const PACKAGE: &str = "ashlar.v1";
/// Calls that were added to a released service, with the message that each streams.
const LATER: &[(&str, Option<&str>)] = &[
    ("AcceptRepository", None),
    ("AdoptVolumes", None),
    ("ClaimFaults", None),
    ("ClaimMasterKey", None),
    ("CloneVolume", Some("SnapshotProgress")),
    ("CreateLinkedClone", None),
    ("CreateLocalSnapshot", None),
    ("DeleteLocalSnapshot", None),
    ("EndRevert", None),
    ("EstimateCapacity", None),
    ("FinishFlatten", None),
    ("FlattenVolume", None),
    ("GetConfig", None),
    ("GetIncident", None),
    ("InjectFault", None),
    ("ListGroups", None),
    ("ListHosts", None),
    ("ListIncidents", None),
    ("ListLocalSnapshots", None),
    ("PlaceProject", None),
    ("PostNotice", None),
    ("PublishVolume", None),
    ("RecordTrust", None),
    ("ReleasePoison", None),
    ("RenameVolume", None),
    ("ReportHost", None),
    ("ResumeZone", None),
    ("RevertVolume", None),
    ("RewrapSnapshotKey", None),
    ("RewrapVolumeKey", None),
    ("RotateAuthority", None),
    ("SetConfig", None),
    ("SetGroup", None),
    ("SetWitness", None),
    ("ShareCells", None),
    ("StageNetworkChange", None),
];

fn main() -> Result<(), Box<dyn Error>> {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let out = proto.join("generated");
    let schema = schema_files(&proto)?;
    let descriptors = protox::compile(&schema, [&proto])?;
    fs::write(out.join(format!("{PACKAGE}.bin")), descriptors.encode_to_vec())?;
    let mut calls = String::new();
    for service in descriptors.file.iter().flat_map(|file| &file.service) {
        for method in service.method.iter().filter(|method| !method.client_streaming()) {
            let [request, reply] = [method.input_type(), method.output_type()]
                .map(|name| name.rsplit('.').next().unwrap_or(name));
            let (kind, reply) = match method.server_streaming() {
                true => ("server_streaming", format!("tonic::Streaming<{reply}>")),
                false => ("unary", reply.to_owned()),
            };
            let path = format!("/{PACKAGE}.{}/{}", service.name(), method.name());
            calls += &format!("crate::rpc::rpc!({kind}, {path:?}, {request}, {reply});\n");
        }
    }
    tonic_prost_build::configure()
        .out_dir(&out)
        .bytes(".ashlar.v1.RaftEnvelope")
        .bytes(".ashlar.v1.MessagePart")
        .bytes(".ashlar.v1.ReadSnapshotResponse")
        .bytes(".ashlar.v1.BackUpResponse")
        .btree_map(".ashlar.v1.ConfigValues")
        .boxed(".ashlar.v1.GetStatusResponse.capacity")
        .boxed(".ashlar.v1.GetStatusResponse.rescue")
        .boxed(".ashlar.v1.Heartbeat.survey")
        .boxed(".ashlar.v1.ClientReport.activity")
        .compile_fds(descriptors)?;
    let code = out.join(format!("{PACKAGE}.rs"));
    let text =
        with_defaults(fs::read_to_string(&code)?).ok_or("a call of LATER is missing")? + &calls;
    let (schema, itself) = (fingerprint_of_files(&schema)?, fingerprint(text.bytes()));
    fs::write(
        code,
        format!("// Schema {schema:016x}, code {itself:016x}: see proto/generator.\n{text}"),
    )?;
    Ok(())
}

/// Gives the calls of [`LATER`] a default, so that a program's own server keeps compiling. tonic's option for that would
/// also remove the stream types of released calls.
fn with_defaults(mut code: String) -> Option<String> {
    let end = |code: &str, start: usize| Some(start + code[start..].find(';')?);
    for (call, streamed) in LATER {
        let at = end(&code, code.find(&format!("request: tonic::Request<super::{call}Request>"))?)?;
        code.replace_range(at..=at, r#" { Err(tonic::Status::unimplemented("")) }"#);
        if let Some(message) = streamed {
            let start =
                code.find(&format!("/// Server streaming response type for the {call} "))?;
            code.replace_range(code[..start].trim_end().len()..=end(&code, start)?, "");
            for owner in ["Self", "T"] {
                let boxed = format!("BoxStream<super::{message}>");
                code = code.replace(&format!("{owner}::{call}Stream"), &boxed);
            }
        }
    }
    Some(code)
}

/// In the order of their names.
fn schema_files(proto: &Path) -> Result<Vec<PathBuf>, Box<dyn Error>> {
    let entries = fs::read_dir(proto.join(SCHEMA))?;
    let mut files = entries.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    files.retain(|path| path.extension().is_some_and(|extension| extension == "proto"));
    files.sort();
    Ok(files)
}

fn fingerprint_of_files(files: &[PathBuf]) -> std::io::Result<u64> {
    let texts = files.iter().map(fs::read).collect::<std::io::Result<Vec<_>>>()?;
    Ok(fingerprint(texts.into_iter().flatten()))
}

/// FNV-1a, as in `xtask/src/tidy/generated.rs`: it finds forgotten changes, not forged ones.
fn fingerprint(bytes: impl IntoIterator<Item = u8>) -> u64 {
    bytes.into_iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
