//! Progress counters for file copies.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The progress of a file copy in bytes. Clones share the counters.
#[derive(Clone, Debug, Default)]
pub struct CopyProgress(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    copied: AtomicU64,
    size: AtomicU64,
}

impl CopyProgress {
    /// The number of bytes that all destinations have received.
    pub fn copied(&self) -> u64 {
        self.0.copied.load(Ordering::Relaxed)
    }

    /// The size of the file in bytes; 0 before the first byte is sent.
    pub fn size(&self) -> u64 {
        self.0.size.load(Ordering::Relaxed)
    }

    /// Resets the counters, at the start of a copy or of a retry from another replica.
    pub(super) fn begin(&self, size: u64) {
        self.0.copied.store(0, Ordering::Relaxed);
        self.0.size.store(size, Ordering::Relaxed);
    }

    pub(super) fn add(&self, nbytes: u64) {
        self.0.copied.fetch_add(nbytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use starling_client::Cluster;

    use super::super::{GetOptions, PutOptions, Targets, get_counted, put_counted};
    use super::CopyProgress;

    /// More than one chunk.
    const SIZE: usize = 5 << 20;

    #[tokio::test(flavor = "multi_thread")]
    async fn all_bytes_of_a_file_that_is_put_are_counted() {
        let directory = tempfile::tempdir().unwrap();
        let (from, to) = (directory.path().join("from"), directory.path().join("to"));
        std::fs::write(&from, vec![7; SIZE]).unwrap();
        let cluster = Cluster::local(1).await.unwrap();
        let options = PutOptions { path: Some(to.to_str().unwrap().to_owned()), ..PutOptions::default() };
        let progress = CopyProgress::default();
        put_counted(&cluster, &from, &Targets::All, &options, &progress).await.unwrap();
        cluster.shutdown().await;
        assert_eq!([progress.copied(), progress.size()], [SIZE as u64; 2]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn all_bytes_of_a_file_that_is_fetched_are_counted() {
        let directory = tempfile::tempdir().unwrap();
        let from = directory.path().join("from");
        std::fs::write(&from, vec![7; SIZE]).unwrap();
        let cluster = Cluster::local(1).await.unwrap();
        let options = GetOptions { to: Some(directory.path().join("to")), ..GetOptions::default() };
        let progress = CopyProgress::default();
        get_counted(&cluster, from.to_str().unwrap(), &options, &progress).await.unwrap();
        cluster.shutdown().await;
        assert_eq!([progress.copied(), progress.size()], [SIZE as u64; 2]);
    }
}
