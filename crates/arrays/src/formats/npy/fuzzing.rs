//! Fuzz target for the `.npy` reader.

use starling_files::plain::FoundFile;
use starling_kernels::DType;
use starling_testing::fuzzing::decoder;

use super::header::encode_header;
use super::source::NpySource;
use crate::formats::FileSource;
use crate::grid::Span;

starling_testing::watch_allocations!();

decoder!(
    npy_file,
    "arrays",
    [&[][..], &[2, 3], &[4, 0, 5], &[0, 1 << 62, 1 << 62]].into_iter().flat_map(|shape| {
        [DType::Bool, DType::Int16, DType::Complex64].map(|dtype| [encode_header(dtype, shape), vec![1; 48]].concat())
    })
);

fn npy_file(bytes: &[u8]) {
    let file = tempfile::NamedTempFile::new().expect("there is a temporary directory");
    std::fs::write(&file, bytes).expect("the disk has free space");
    let files = FoundFile::find(&file.path().to_string_lossy()).into_iter().flatten();
    for source in files.flat_map(NpySource::open) {
        assert_eq!(source.grid().shape(), source.shape);
        let all_spans = source.shape.iter().map(|len| Span { start: 0, len: *len }).collect();
        drop(FileSource::Npy(source).read(&all_spans));
    }
}
