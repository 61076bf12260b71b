//! A bucket whose requests are repeated as a whole, with their content. `retry.rs` decides for how long, and
//! `link.rs` when one try has stalled.

use super::credentials::BucketKeys;
use super::retry::repeat;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use std::fmt;
use std::sync::Arc;

/// Objects that S3 deletes with one request.
const DELETES_MAX: usize = 1_000;

#[derive(Clone, Debug)]
pub(super) struct RetryingBucket {
    pub(super) inner: Arc<dyn ObjectStore>,
    pub(super) keys: Arc<BucketKeys>,
}

impl RetryingBucket {
    async fn delete_once(&self, paths: &[Path]) -> Result<()> {
        let owned = Vec::from(paths);
        let mut deleted = self.inner.delete_stream(stream::iter(owned).map(Ok).boxed());
        while let Some(outcome) = deleted.next().await {
            // An earlier try may have deleted it.
            if !matches!(outcome, Err(Error::NotFound { .. })) {
                outcome?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for RetryingBucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

#[async_trait::async_trait]
impl ObjectStore for RetryingBucket {
    async fn put_opts(
        &self,
        path: &Path,
        content: PutPayload,
        how: PutOptions,
    ) -> Result<PutResult> {
        repeat(&self.keys, || self.inner.put_opts(path, content.clone(), how.clone())).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        how: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(path, how).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        repeat(&self.keys, || self.inner.get_opts(path, options.clone())).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let this = self.clone();
        let delete = move |paths: Vec<Path>| {
            let this = this.clone();
            async move {
                repeat(&this.keys, || this.delete_once(&paths)).await?;
                Ok(stream::iter(paths).map(Ok))
            }
        };
        paths
            .try_chunks(DELETES_MAX)
            .map_err(|error| error.1)
            .and_then(delete)
            .try_flatten()
            .boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (this, prefix) = (self.clone(), prefix.cloned());
        let list = async move {
            let once = || this.inner.list(prefix.as_ref()).try_collect();
            repeat(&this.keys, once).await.map(|all: Vec<_>| stream::iter(all).map(Ok))
        };
        stream::once(list).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        repeat(&self.keys, || self.inner.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, how: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, how).await
    }
}
