use std::fs;
use std::path::Path;

use starling_client::Cluster;
use starling_files::plain::FoundFile;
use starling_kernels::{Chunk, DType};

use crate::compute::chunk_of;
use crate::files::samples::{numbers, scatter_chunk, slice_chunk};
use crate::formats::FileSource;
use crate::formats::npy::header::encode_header;
use crate::formats::npy::source::NpySource;
use crate::grid::{Grid, Span, Spans};
use crate::handle::{AnyArray, Array};

fn open(path: &Path) -> Result<FileSource, String> {
    let found = FoundFile::find(path.to_str().unwrap()).unwrap().remove(0);
    NpySource::open(found).map(FileSource::Npy).map_err(|error| error.to_string())
}

fn spans<const N: usize>(spans: [(usize, usize); N]) -> Spans {
    spans.into_iter().map(|(start, len)| Span { start, len }).collect()
}

/// Writes an array to a file as NumPy does.
fn save(path: &Path, chunk: &Chunk) {
    fs::write(path, [&encode_header(chunk.dtype(), chunk.shape())[..], &chunk.to_bytes()].concat()).unwrap();
}

#[test]
fn only_the_requested_region_is_read() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.npy");
    for dtype in DType::ALL {
        let chunk = numbers(dtype, &[5, 6, 7]);
        save(&path, &chunk);
        let source = open(&path).unwrap();
        for region in [
            spans([(0, 5), (0, 6), (0, 7)]),
            spans([(1, 3), (0, 6), (0, 7)]),
            spans([(4, 1), (2, 3), (6, 1)]),
            spans([(0, 5), (5, 1), (1, 5)]),
            spans([(2, 0), (0, 6), (3, 1)]),
        ] {
            assert_eq!(source.read(&region).unwrap(), slice_chunk(&chunk, &region), "{dtype} {region:?}");
        }
        assert!(source.read(&spans([(3, 3), (0, 6), (0, 7)])).is_err());
    }
    let point = numbers(DType::Float32, &[]);
    save(&path, &point);
    assert_eq!(open(&path).unwrap().read(&Spans::new()).unwrap(), point);
}

#[test]
fn swapped_byte_order_and_fortran_order_are_read() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.npy");
    let header = "{'descr': '>c8', 'fortran_order': True, 'shape': (2, 3), }\n";
    let mut bytes = [&b"\x93NUMPY\x02\x00"[..], &(header.len() as u32).to_le_bytes(), header.as_bytes()].concat();
    // Column by column; the imaginary part of each element is its number.
    for (number, real) in [1.0_f32, 4.0, 2.0, 5.0, 3.0, 6.0].into_iter().enumerate() {
        bytes.extend(real.to_be_bytes());
        bytes.extend((number as f32).to_be_bytes());
    }
    fs::write(&path, bytes).unwrap();
    let chunk = open(&path).unwrap().read(&spans([(0, 2), (1, 2)])).unwrap().to_contiguous();
    let parts: Vec<(f32, f32)> =
        chunk.elements::<crate::Complex32>().unwrap().iter().map(|element| (element.re, element.im)).collect();
    assert_eq!(parts, [(2.0, 2.0), (3.0, 4.0), (5.0, 3.0), (6.0, 5.0)]);
}

#[test]
fn errors_name_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("short.npy");
    let chunk = numbers(DType::Int64, &[100]);
    save(&path, &chunk);
    let source = open(&path).unwrap();
    let bytes = fs::read(&path).unwrap();
    fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
    let error = open(&path).unwrap_err();
    assert!(error.contains("short.npy: the file has 927 bytes, and its header declares 928"), "{error}");
    let error = source.read(&spans([(0, 1)])).unwrap_err().to_string();
    assert!(error.contains("short.npy is not the file that was found"), "{error}");
    fs::write(&path, "no array").unwrap();
    assert!(open(&path).is_err());
    // A bool has one of two values.
    save(&path, &numbers(DType::UInt8, &[4]));
    let text = fs::read(&path).unwrap().iter().map(|byte| if *byte == b'u' { b'b' } else { *byte }).collect::<Vec<_>>();
    fs::write(&path, text).unwrap();
    let error = open(&path).unwrap().read(&spans([(0, 4)])).unwrap_err().to_string();
    assert!(error.contains("neither 0 nor 1"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_array_round_trips_through_npy() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("new/a.npy");
    let path = path.to_str().unwrap();
    for (shape, block) in
        [(&[7, 5, 4][..], &[3, 2, 3][..]), (&[9][..], &[4][..]), (&[0, 3][..], &[0, 2][..]), (&[][..], &[][..])]
    {
        let chunk = numbers(DType::Float64, shape);
        let array = scatter_chunk(&cluster, &chunk, Grid::regular(shape, block)).await;
        array.to_npy(path).await.unwrap();
        let expected = [&encode_header(DType::Float64, shape)[..], &chunk.to_bytes()].concat();
        assert_eq!(fs::read(path).unwrap(), expected, "{shape:?}");
        let back = Array::<f64>::from_npy(&cluster, path).await.unwrap();
        assert_eq!(chunk_of(&back).await.unwrap(), chunk);
    }
    // Nothing else is left in the directory.
    assert_eq!(fs::read_dir(directory.path().join("new")).unwrap().count(), 1);
    let error = Array::<i64>::from_npy(&cluster, path).await.unwrap_err().to_string();
    assert!(error.contains("the elements are float64, not int64"), "{error}");
    assert!(AnyArray::from_npy(&cluster, "/no/such/file.npy").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_explanation_names_the_file() {
    let cluster = Cluster::local(1).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.npy");
    save(&path, &numbers(DType::Int16, &[6, 4]));
    let array = AnyArray::from_npy(&cluster, path.to_str().unwrap()).await.unwrap();
    assert_eq!(array.explain().unwrap().steps[0].files, [path.display().to_string()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn several_files_are_concatenated() {
    let cluster = Cluster::local(2).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let whole = numbers(DType::Int16, &[6, 4]);
    for (number, start) in [0, 2, 4].into_iter().enumerate() {
        save(&directory.path().join(format!("{number}.npy")), &slice_chunk(&whole, &spans([(start, 2), (0, 4)])));
    }
    let pattern = directory.path().join("*.npy");
    let pattern = pattern.to_str().unwrap();
    let joined = AnyArray::from_npy(&cluster, pattern).await.unwrap();
    assert_eq!(chunk_of(&joined).await.unwrap(), whole);
    let stacked = AnyArray::from_npy_stack(&cluster, pattern).await.unwrap();
    assert_eq!(chunk_of(&stacked).await.unwrap(), whole.reshaped(&[3, 2, 4]).unwrap());
    save(&directory.path().join("3.npy"), &numbers(DType::Int16, &[2, 5]));
    let error = AnyArray::from_npy(&cluster, pattern).await.unwrap_err().to_string();
    assert!(error.contains("3.npy: the array has int16 in the shape [2, 5]"), "{error}");
}
