//! The folder of a store on a disk that an operator names: whether a node can use it, and whose it has been.

use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::process::Command;

use ashlar_admin::{Failure, FailureKind};
use ashlar_proto::v1;

use crate::files::{self, HostService, at};
use crate::{addresses, refusal};

pub(crate) fn has_files(folder: &Path) -> bool {
    folder.read_dir().is_ok_and(|mut files| files.next().is_some())
}

/// Refuses a disk below a folder that the node's user cannot enter.
pub(crate) fn check_access(disk: &Path) -> Result<(), Failure> {
    // A group or an ACL may let that user in.
    let is_closed = |folder: &&Path| {
        let mut trial = Command::new("runuser");
        trial.args(["-u", "ashlar-node", "--", "test", "!", "-x"]).arg(folder);
        folder.metadata().is_ok_and(|found| found.mode() & 0o001 == 0)
            && trial.output().is_ok_and(|tried| tried.status.success())
    };
    disk.ancestors().filter(is_closed).last().map_or(Ok(()), |closed| {
        let why = format!("the user ashlar-node cannot enter {}", closed.display());
        Err(refusal(FailureKind::Usage, why).try_next(format!("chmod o+x {}", closed.display())))
    })
}

/// The number and port of the node that had this store before the host at `own` was installed anew; `None` if the
/// folder is empty. Any other store is refused with `kind`, and so is one whose node `fits` rejects.
pub(crate) fn former_node(
    store: &Path,
    (listed, own): (&[v1::Node], &str),
    kind: FailureKind,
    fits: impl Fn(u32, u16) -> bool,
) -> Result<Option<(u32, u16)>, Failure> {
    if !has_files(store) {
        return Ok(None);
    }
    let refused = refusal(kind, format!("{} is not empty", store.display()));
    let id = ashlar_node::store::id_in(store).map(|id| id.to_string());
    let has_it = |node: &&v1::Node| node.stores.iter().any(|one| Some(&one.id) == id.as_ref());
    let Some(node) = listed.iter().find(has_it) else {
        return Err(refused.try_next("if no zone needs its replicas any more, delete it"));
    };
    let own = addresses::of_member(own)?.ip();
    match node.primary_address.parse::<SocketAddr>() {
        Ok(was) if was.ip() == own && node.state() != v1::NodeState::Up && fits(node.id, was.port()) => {
            Ok(Some((node.id, was.port())))
        }
        _ => Err(refused
            .because(format!("it is a store of node-{} at {}", node.id, node.primary_address))
            .try_next("to bring that node back while it is down, join from its address, with --store or --drive as before")),
    }
}

/// Creates the folder for the node's user, or gives it one that exists: a new system may number its users otherwise.
pub(crate) fn give_to(service: HostService, store: &Path) -> Result<(), Failure> {
    files::give_to(service, store).map_err(|failure| match store.exists() {
        true => failure,
        false => failure.try_next(
            "if the drive has failed, unmount it, mount the empty file system of a new drive there, and repeat this command",
        ),
    })?;
    let owner = store.metadata().map_err(at(store))?;
    let mut files = store.read_dir().map_err(at(store))?;
    files
        .try_for_each(|file| lchown(file?.path(), Some(owner.uid()), Some(owner.gid())))
        .map_err(at(store))
}
