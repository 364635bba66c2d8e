//! Compares products with a naive einsum, for several chunkings.

use std::collections::BTreeMap;

use ndarray::{Array2, Array3, ArrayD, IxDyn, arr0, arr1, arr2};
use starling_client::Cluster;

use crate::{All, Array, Blocks, Complex64, Number};

/// Small integers, so that sums are exact.
fn numbers<T: Number>(shape: &[usize], seed: usize) -> ArrayD<T> {
    let mut state = seed;
    ArrayD::from_shape_simple_fn(IxDyn(shape), || {
        state = (state * 73 + 41) % 1009;
        T::of_i64((state % 7) as i64 - 3)
    })
}

/// A naive einsum, one element at a time.
fn naive_einsum<T: Number + std::ops::Mul<Output = T> + std::ops::Add<Output = T>>(
    text: &str,
    arrays: &[&ArrayD<T>],
) -> ArrayD<T> {
    let (inputs, result) = text.split_once("->").unwrap();
    let inputs: Vec<&str> = inputs.split(',').collect();
    let mut lens = BTreeMap::new();
    for (letters, array) in inputs.iter().zip(arrays) {
        for (letter, len) in letters.chars().zip(array.shape()) {
            let max_len = lens.entry(letter).or_insert(*len);
            *max_len = (*max_len).max(*len);
        }
    }
    let index = |letters: &str, positions: &BTreeMap<char, usize>| {
        letters.chars().map(|letter| positions[&letter]).collect::<Vec<_>>()
    };
    let mut sums = ArrayD::from_elem(IxDyn(&index(result, &lens)), T::of_i64(0));
    for mut flat_index in 0..lens.values().product() {
        let mut positions = BTreeMap::new();
        for (letter, len) in &lens {
            positions.insert(*letter, flat_index % len);
            flat_index /= len;
        }
        let product = inputs.iter().zip(arrays).fold(T::of_i64(1), |product, (letters, array)| {
            let cell: Vec<usize> = index(letters, &positions)
                .iter()
                .zip(array.shape())
                .map(|(positions, len)| if *len == 1 { 0 } else { *positions })
                .collect();
            product * array[&cell[..]]
        });
        let cell = &mut sums[&index(result, &positions)[..]];
        *cell = *cell + product;
    }
    sums
}

async fn check<T: Number + std::ops::Mul<Output = T> + std::ops::Add<Output = T>>(cluster: &Cluster) {
    let equations: [(&str, &[&[usize]]); 14] = [
        ("ij,jk->ik", &[&[7, 9], &[9, 5]]),
        ("ji,jk->ki", &[&[9, 7], &[9, 5]]),
        ("bij,bjk->bik", &[&[4, 3, 6], &[4, 6, 5]]),
        ("abij,jkb->kaib", &[&[2, 3, 4, 5], &[5, 6, 3]]),
        ("ijk,jkl->il", &[&[5, 4, 3], &[4, 3, 6]]),
        ("ij,ij->ij", &[&[4, 5], &[4, 5]]),
        ("ij,ij->i", &[&[4, 5], &[1, 5]]),
        ("ij,j->i", &[&[8, 9], &[9]]),
        ("i,j->ji", &[&[6], &[7]]),
        ("ii->i", &[&[6, 6]]),
        ("iji->j", &[&[4, 5, 4]]),
        ("ijk->ki", &[&[3, 4, 5]]),
        ("ij,jk,kl->il", &[&[3, 4], &[4, 5], &[5, 6]]),
        ("ai,bi,ci->abc", &[&[3, 8], &[4, 8], &[5, 8]]),
    ];
    for (text, shapes) in equations {
        let reference: Vec<ArrayD<T>> =
            shapes.iter().enumerate().map(|(seed, shape)| numbers(shape, seed + 5)).collect();
        let expected = naive_einsum(text, &reference.iter().collect::<Vec<_>>());
        for block in [0, 3, 2] {
            let arrays: Vec<Array<T>> = reference
                .iter()
                .map(|reference| Array::from_ndarray(cluster, reference.view(), vec![block; reference.ndim()]))
                .collect();
            let (first, others) = arrays.split_first().unwrap();
            let found = first.einsum(text, &others.iter().collect::<Vec<_>>()).compute().await.unwrap();
            assert_eq!(found, expected, "{text} of {} in blocks of {block}", T::DTYPE);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn einsum_matches_the_naive_sums() {
    let cluster = Cluster::local(2).await.unwrap();
    check::<f64>(&cluster).await;
    check::<i32>(&cluster).await;
    check::<Complex64>(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_products_match_ndarray() {
    let cluster = Cluster::local(2).await.unwrap();
    let matrix =
        |shape: [usize; 2], seed: usize| numbers::<f64>(&shape, seed).into_dimensionality::<ndarray::Ix2>().unwrap();
    let (a, b) = (matrix([90, 130], 1), matrix([130, 70], 2));
    for (rows, inner, columns) in [(0, 0, 0), (40, 0, 33), (25, 33, 0), (30, 50, 20)] {
        let x = Array::from_ndarray(&cluster, a.view(), [rows, inner]);
        let y = Array::from_ndarray(&cluster, b.view(), [inner, columns]);
        assert_eq!(x.matmul(&y).compute().await.unwrap(), a.dot(&b).into_dyn());
        assert_eq!(y.t().matmul(&x.t()).compute().await.unwrap(), b.t().dot(&a.t()).into_dyn());
        assert_eq!(x.t().matmul(&x).compute().await.unwrap(), a.t().dot(&a).into_dyn());
        let reversed = x.flip(0).astype::<f32>().matmul(&y.astype());
        assert_eq!(reversed.flip(0).astype::<f64>().compute().await.unwrap(), a.dot(&b).into_dyn());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_sums_are_split_and_added() {
    let cluster = Cluster::local(2).await.unwrap();
    let reference = numbers::<i64>(&[3, 400], 3).into_dimensionality::<ndarray::Ix2>().unwrap();
    let x = Array::from_ndarray(&cluster, reference.view(), [3, 100]);
    assert_eq!(x.matmul(&x.t()).compute().await.unwrap(), reference.dot(&reference.t()).into_dyn());
    // 20 blocks along the contracted axis: 5 tasks, and one that adds their sums.
    let product = x.untyped().derive(&[], |node, _| {
        let node = crate::node::rechunk::rechunk_to(node, crate::Grid::regular(&[3, 400], &[3, 20]));
        let axes = super::matrices::ProductAxes {
            left: [0, 1].into_iter().collect(),
            right: [1, 0].into_iter().collect(),
            stack: 0,
            summed: 1,
        };
        super::contraction::contract_nodes(&node, &node, &axes, 60)
    });
    assert_eq!(product.typed::<i64>().unwrap().compute().await.unwrap(), reference.dot(&reference.t()).into_dyn());
}

#[tokio::test(flavor = "multi_thread")]
async fn matmul_broadcasts_and_accepts_vectors() {
    let cluster = Cluster::local(2).await.unwrap();
    let make_array = |shape: &[usize], seed: usize| {
        let reference = numbers::<f64>(shape, seed);
        (Array::from_ndarray(&cluster, reference.view(), vec![2; shape.len()]), reference)
    };
    let ((x, a), (y, b), (z, c)) = (make_array(&[4, 3, 5], 1), make_array(&[5, 6], 2), make_array(&[5], 3));
    assert_eq!(x.matmul(&y).compute().await.unwrap(), naive_einsum("bij,jk->bik", &[&a, &b]));
    assert_eq!(x.matmul(&z).compute().await.unwrap(), naive_einsum("bij,j->bi", &[&a, &c]));
    assert_eq!(z.matmul(&y).compute().await.unwrap(), naive_einsum("j,jk->k", &[&c, &b]));
    assert_eq!(z.matmul(&z).value().await.unwrap(), c.iter().map(|c| c * c).sum::<f64>());
    let (several, d) = make_array(&[2, 1, 5, 3], 4);
    assert_eq!(x.matmul(&several).compute().await.unwrap(), naive_einsum("bij,abjk->abik", &[&a, &d]));
    // Unlike matmul, dot pairs every matrix of one array with every matrix of the other.
    assert_eq!(x.dot(&several).compute().await.unwrap(), naive_einsum("bij,acjk->biack", &[&a, &d]));
    assert_eq!(x.dot(&y).compute().await.unwrap(), x.matmul(&y).compute().await.unwrap());
    assert_eq!(y.tensordot(&x, [0], [-1]).compute().await.unwrap(), naive_einsum("jk,bij->kbi", &[&b, &a]));
    let no_axes: [isize; 0] = [];
    assert_eq!(z.tensordot(&z, no_axes, no_axes).compute().await.unwrap(), z.outer(&z).compute().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn vector_products_trace_and_kron() {
    let cluster = Cluster::local(2).await.unwrap();
    let i = Complex64::new(0.0, 1.0);
    let z = Array::from_ndarray(&cluster, arr2(&[[i, 2.0 * i], [1.0 + i, i]]), [1, 1]);
    let expected = [Complex64::new(5.0, 0.0), Complex64::new(3.0, 0.0)];
    assert_eq!(z.vecdot(&z, -1).compute().await.unwrap(), arr1(&expected).into_dyn());
    let x = Array::from_ndarray(&cluster, arr2(&[[1_i8, 2], [3, 120]]), [1, 2]);
    assert_eq!(x.trace(0).value().await.unwrap(), 121_i64);
    assert_eq!(x.trace(1).value().await.unwrap(), 2);
    let tile = Array::from_ndarray(&cluster, arr1(&[1_i8, 10]), Blocks::Auto);
    let expected = arr2(&[[1, 10, 2, 20], [3, 30, 120, 1200_i32 as i8]]);
    assert_eq!(x.kron(&tile).compute().await.unwrap(), expected.into_dyn());
    let is_linked = arr2(&[[false, true, false], [false, false, true], [false, false, false]]);
    let links = Array::from_ndarray(&cluster, is_linked, [2, 2]);
    let in_two_steps = links.matmul(&links).compute().await.unwrap();
    assert_eq!(in_two_steps.iter().filter(|is_linked| **is_linked).count(), 1);
    assert!(in_two_steps[[0, 2]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_axes_give_zeros_or_nothing() {
    let cluster = Cluster::local(1).await.unwrap();
    let (wide, high) = (Array2::<f32>::zeros((3, 0)), Array2::<f32>::zeros((0, 4)));
    let (wide, high) =
        (Array::from_ndarray(&cluster, wide, Blocks::Auto), Array::from_ndarray(&cluster, high, Blocks::Auto));
    assert_eq!(wide.matmul(&high).compute().await.unwrap(), Array2::<f32>::zeros((3, 4)).into_dyn());
    assert_eq!(high.t().matmul(&high).sum(All).value().await.unwrap(), 0.0);
    assert_eq!(high.matmul(&high.t()).compute().await.unwrap().shape(), [0, 0]);
    let stack = Array::from_ndarray(&cluster, Array3::<f32>::zeros((0, 2, 2)), Blocks::Auto);
    assert_eq!(stack.matmul(&stack).compute().await.unwrap().shape(), [0, 2, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn incompatible_shapes_are_build_errors() {
    let cluster = Cluster::local(1).await.unwrap();
    let x = Array::<f64>::zeros(&cluster, [3, 4], Blocks::Auto);
    let error = |array: &Array<f64>| array.check().unwrap_err().to_string();
    let text = error(&x.matmul(&x));
    assert!(text.starts_with("matrices of shapes [3, 4] and [3, 4] cannot be multiplied: the left one has 4 columns"));
    assert!(text.contains("products/tests.rs"), "{text}");
    assert!(error(&x.einsum("ij,jk", &[&x])).starts_with("`j` names an axis of length 4, and one of length 3"));
    assert!(error(&x.einsum("ii", &[])).starts_with("`i` names an axis of length 3, and one of length 4"));
    assert!(error(&x.tensordot(&x, [0, 0], [0, 0])).starts_with("the axes [0, 0] and [0, 0] name an axis twice"));
    assert!(error(&x.tensordot(&x, [0], [2])).starts_with("axis 2 does not exist"));
    let number = Array::from_ndarray(&cluster, arr0(1.0), Blocks::Auto);
    assert!(error(&number.matmul(&x)).contains("multiply by a scalar with `*`"));
    assert!(error(&x.matmul(&x).matmul(&number)).starts_with("matrices of shapes [3, 4]"));
}
