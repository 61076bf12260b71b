//! A folder whose content only its owner and group can read: it holds volumes, and a token that reads all of them.
//!
//! The library creates files by the umask, which belongs to the program that embeds this one. So they are closed to
//! others afterwards, below a top folder that was closed before. A file system without modes is used as it is.

use bytes::Bytes;
use futures::stream::BoxStream;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use std::fs::{self, File, Permissions};
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::PathBuf;
use std::{fmt, io};

/// The rights of others in a mode.
const OTHERS: u32 = 0o007;

#[derive(Debug)]
pub(super) struct PrivateFolder {
    pub(super) inner: LocalFileSystem,
    pub(super) root: PathBuf,
}

impl PrivateFolder {
    /// Closes an object and the folders above it, as far as they exist. The top folder is made if it does not.
    async fn close_to_others(&self, path: &Path) {
        let Ok(file) = self.inner.path_to_filesystem(path) else { return };
        let root = self.root.clone();
        let close = move || {
            let mut steps: Vec<_> = file.ancestors().take_while(|step| *step != root).collect();
            steps.reverse();
            if let [top, _, ..] = steps.as_slice()
                && fs::create_dir(top).is_ok()
            {
                File::open(&root).and_then(|root| root.sync_all()).ok();
            }
            steps.into_iter().for_each(|step| drop(close(step)));
        };
        tokio::task::spawn_blocking(close).await.ok();
    }
}

fn close(path: &std::path::Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.mode() & OTHERS == 0 {
        return Ok(());
    }
    let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
    let opened = File::options().read(true).custom_flags(flags).open(path)?;
    let (found, above) = (opened.metadata()?, fs::metadata(path.parent().unwrap_or(path))?);
    // What a command of root writes must stay readable for the workers.
    if found.uid() == 0 && above.uid() != 0 {
        fchown(&opened, Some(above.uid()), Some(above.gid()))?;
    }
    opened.set_permissions(Permissions::from_mode(found.mode() & !OTHERS))
}

impl fmt::Display for PrivateFolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

#[async_trait::async_trait]
impl ObjectStore for PrivateFolder {
    async fn put_opts(
        &self,
        path: &Path,
        content: PutPayload,
        how: PutOptions,
    ) -> Result<PutResult> {
        self.close_to_others(path).await;
        let outcome = self.inner.put_opts(path, content, how).await;
        self.close_to_others(path).await;
        outcome
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        how: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(path, how).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.inner.get_opts(path, options).await
    }

    async fn get_ranges(&self, path: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.inner.get_ranges(path, ranges).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, how: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, how).await
    }
}
