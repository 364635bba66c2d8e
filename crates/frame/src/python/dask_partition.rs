//! The function `dask_partition(count, key, ...)`: the partition to which Dask's shuffle sends a row.
//!
//! That is `pandas.util.hash_pandas_object(keys, index=False) % count`. The type of an argument chooses its hash:
//!
//! | type | stands for | NULL counts as |
//! |---|---|---|
//! | `Float64` | numbers and booleans, which Dask casts to floats | NaN |
//! | `Int64` | the ticks of a timestamp | NaT |
//! | strings | strings | a missing category |
//! | `UInt64` | a hash that the client has computed, as for a category | a missing category |

use std::sync::Arc;

use datafusion::arrow::array::{Array, AsArray, Int64Array};
use datafusion::arrow::datatypes::{DataType, Float64Type, Int64Type, UInt64Type};
use datafusion::common::{ScalarValue, exec_err};
use datafusion::error::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use siphasher::sip::SipHasher24;
use starling_core::splitmix::mix as mix_bits;

const STRING_KEY: &[u8; 16] = b"0123456789123456";
const MISSING_CATEGORY: u64 = u64::MAX;
const NAN_BITS: u64 = 0x7FF8 << 48;

pub(crate) fn dask_partition_function() -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::new_from_impl(DaskPartition { signature: Signature::variadic_any(Volatility::Immutable) }))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct DaskPartition {
    signature: Signature,
}

impl ScalarUDFImpl for DaskPartition {
    fn name(&self) -> &str {
        "dask_partition"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Int64)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [ColumnarValue::Scalar(ScalarValue::Int64(Some(count @ 1..))), keys @ ..] = &call.args[..] else {
            return exec_err!("dask_partition takes a constant number of partitions, and then the keys");
        };
        // The combination is that of tuples in Python before 3.8.
        let (mut hashes, mut factor) = (vec![0x34_5678_u64; call.number_rows], 1_000_003_u64);
        for (index, key) in keys.iter().enumerate() {
            for (combined, hash) in hashes.iter_mut().zip(hash_values(&key.to_array(call.number_rows)?)?) {
                *combined = (*combined ^ hash).wrapping_mul(factor);
            }
            factor += 82_520 + 2 * (keys.len() - index) as u64;
        }
        let partitions =
            hashes.into_iter().map(|hash| (hash.wrapping_add(97_531) % count.cast_unsigned()).cast_signed());
        Ok(ColumnarValue::Array(Arc::new(Int64Array::from_iter_values(partitions))))
    }
}

fn hash_values(values: &dyn Array) -> Result<Vec<u64>> {
    Ok(match values.data_type() {
        DataType::Float64 => values.as_primitive::<Float64Type>().iter().map(hash_float).collect(),
        DataType::Int64 => values.as_primitive::<Int64Type>().iter().map(hash_ticks).collect(),
        DataType::UInt64 => {
            values.as_primitive::<UInt64Type>().iter().map(|hash| hash.unwrap_or(MISSING_CATEGORY)).collect()
        }
        DataType::Utf8 => values.as_string::<i32>().iter().map(hash_string).collect(),
        DataType::LargeUtf8 => values.as_string::<i64>().iter().map(hash_string).collect(),
        DataType::Utf8View => values.as_string_view().iter().map(hash_string).collect(),
        other => return exec_err!("dask_partition takes doubles, 64-bit integers and strings, and not {other}"),
    })
}

/// Equal values have equal hashes: all NaNs, and both zeros.
fn hash_float(value: Option<f64>) -> u64 {
    mix_bits(value.filter(|value| !value.is_nan()).map_or(NAN_BITS, |value| (value + 0.0).to_bits()))
}

fn hash_ticks(ticks: Option<i64>) -> u64 {
    mix_bits(ticks.unwrap_or(i64::MIN).cast_unsigned())
}

fn hash_string(value: Option<&str>) -> u64 {
    value.map_or(MISSING_CATEGORY, |value| mix_bits(SipHasher24::new_with_key(STRING_KEY).hash(value.as_bytes())))
}
