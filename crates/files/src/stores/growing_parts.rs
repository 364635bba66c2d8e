//! Coalesces the parts of a long multipart upload into progressively larger ones.
//!
//! S3 and GCS accept 10,000 parts per file. A query does not know its result size and writes 10 MiB parts, which would
//! cap a file at 98 GiB. So each part after the first 5,000 holds 1/1024 of the bytes before it. That reaches 5 TiB,
//! and only files that need large parts pay for them in memory.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use object_store::{MultipartUpload, PutPayload, PutResult, Result, UploadPart};
use tokio::sync::Semaphore;

/// The number of parts that are sent without coalescing. Some stores accept only parts of equal size.
pub(super) const UNCOALESCED_PARTS: usize = 5_000;
const GROWTH_DIVISOR: u64 = 1024;
/// The size at which parts stop growing. Azure accepts 4,000 MiB, and a part may exceed this by one chunk.
const COALESCED_BYTES_MAX: u64 = 3_500 << 20;
/// The maximum number of concurrent uploads of coalesced parts.
const COALESCED_PARTS_IN_FLIGHT: usize = 2;

/// An upload whose parts grow with the file.
#[derive(Debug)]
pub(super) struct GrowingParts {
    upload: Box<dyn MultipartUpload>,
    sent_parts: usize,
    sent_bytes: u64,
    /// The buffered chunks of the next part.
    pending: Vec<Bytes>,
    pending_bytes: u64,
    permits: Arc<Semaphore>,
}

impl GrowingParts {
    pub(super) fn new(upload: Box<dyn MultipartUpload>) -> GrowingParts {
        let permits = Arc::new(Semaphore::new(COALESCED_PARTS_IN_FLIGHT));
        GrowingParts { upload, sent_parts: 0, sent_bytes: 0, pending: Vec::new(), pending_bytes: 0, permits }
    }

    fn send_pending(&mut self) -> UploadPart {
        self.sent_parts += 1;
        self.sent_bytes += std::mem::take(&mut self.pending_bytes);
        self.upload.put_part(self.pending.drain(..).collect())
    }
}

#[async_trait]
impl MultipartUpload for GrowingParts {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        self.pending_bytes += data.content_length() as u64;
        self.pending.extend(data);
        if self.sent_parts < UNCOALESCED_PARTS {
            return self.send_pending();
        }
        let is_full = self.pending_bytes >= (self.sent_bytes / GROWTH_DIVISOR).min(COALESCED_BYTES_MAX);
        let part = is_full.then(|| self.send_pending());
        let permits = Arc::clone(&self.permits);
        async move {
            // A chunk that is only buffered waits too. This applies backpressure, since the writer bounds pending puts.
            let _permit = permits.acquire().await;
            if let Some(part) = part { part.await } else { Ok(()) }
        }
        .boxed()
    }

    async fn complete(&mut self) -> Result<PutResult> {
        if self.pending_bytes > 0 {
            self.send_pending().await?;
        }
        self.upload.complete().await
    }

    async fn abort(&mut self) -> Result<()> {
        self.upload.abort().await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// Records the sizes of parts, which never arrive.
    #[derive(Clone, Debug, Default)]
    struct StalledUpload(Arc<Mutex<Vec<usize>>>);

    #[async_trait]
    impl MultipartUpload for StalledUpload {
        fn put_part(&mut self, data: PutPayload) -> UploadPart {
            self.0.lock().unwrap().push(data.content_length());
            std::future::pending().boxed()
        }

        async fn complete(&mut self) -> Result<PutResult> {
            std::future::pending().await
        }

        async fn abort(&mut self) -> Result<()> {
            Ok(())
        }
    }

    #[test]
    fn large_files_stay_within_the_limits_of_stores() {
        let chunk = PutPayload::from(vec![0; 10 << 20]);
        for (file_bytes, part_bytes_max) in [(40 << 30, 10 << 20), (200 << 30, 210 << 20), (5_usize << 40, 4000 << 20)]
        {
            let store = StalledUpload::default();
            let mut upload = GrowingParts::new(Box::new(store.clone()));
            (0..file_bytes / chunk.content_length()).for_each(|_| drop(upload.put_part(chunk.clone())));
            upload.complete().now_or_never();
            let sizes = store.0.lock().unwrap();
            assert_eq!(sizes.iter().sum::<usize>(), file_bytes);
            assert!(sizes.len() <= 10_000, "{} parts", sizes.len());
            assert!(sizes.iter().all(|size| *size <= part_bytes_max));
        }
    }

    #[test]
    fn the_writer_waits_while_two_joined_parts_are_sent() {
        let mut upload = GrowingParts::new(Box::new(StalledUpload::default()));
        (0..UNCOALESCED_PARTS).for_each(|_| drop(upload.put_part("x".into())));
        let mut chunks: Vec<UploadPart> = (0..10).map(|_| upload.put_part("x".into())).collect();
        let waiting: Vec<usize> = (0..10).filter(|index| (&mut chunks[*index]).now_or_never().is_none()).collect();
        assert_eq!(waiting, [3, 7, 8, 9]);
    }
}
