//! Shuffle data: the record batches that one stage passes to the next. They stay decoded on their own node, and travel
//! to other nodes as Arrow IPC. Outputs that are large for the worker's memory are spilled immediately, and are read
//! back one batch at a time.

mod flat;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;

use std::io::{self, Write};
use std::sync::Arc;

use arrow::array::{Array, ArrayData, MAX_INLINE_VIEW_LEN};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamDecoder;
use arrow::ipc::writer::StreamWriter;
use arrow::record_batch::RecordBatch;
use datafusion_proto_common as protobuf;
use flat::{cast_to, flat_schema, flattens_to};
use prost::Message;
use serde::de::Error as _;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use starling_runtime::size;
use starling_runtime::store::{ScratchBlock, ScratchFile};
use starling_runtime::value::Buffer;

/// Zero or more record batches of one schema. They are encoded out of band as an Arrow IPC stream, and decoded without
/// copying, also from another worker's shared memory. An empty list has an empty encoding.
#[derive(Clone, Debug, Default)]
pub struct Batches {
    batches: Vec<OutputBatch>,
    /// The approximate size of the encoding in bytes.
    nbytes: u64,
}

/// One batch of an output, in memory or on disk.
#[derive(Clone, Debug)]
pub enum OutputBatch {
    InMemory(RecordBatch),
    /// In a scratch file of the node that made the batch.
    Spilled(SpilledBatch),
}

/// A batch on disk: an Arrow IPC stream of its own.
#[derive(Clone, Debug)]
pub struct SpilledBatch {
    file: Arc<ScratchFile>,
    block: ScratchBlock,
    /// The batch's schema, if Arrow IPC cannot encode its types.
    types: Option<SchemaRef>,
    rows: u64,
    nbytes: u64,
}

impl SpilledBatch {
    /// Appends a batch to the scratch file.
    pub fn write(file: &Arc<ScratchFile>, batch: &RecordBatch) -> Result<SpilledBatch, ArrowError> {
        let nbytes = nbytes_of(batch);
        let flat = flat_schema(batch.schema_ref()).map(|flat| cast_to(batch, &flat)).transpose()?;
        let encodable = flat.as_ref().unwrap_or(batch);
        let buffer = Vec::with_capacity(nbytes as usize + MESSAGE_OVERHEAD_BYTES);
        let mut writer = StreamWriter::try_new(buffer, encodable.schema_ref())?;
        writer.write(encodable)?;
        writer.finish()?;
        let block = file.append_block(writer.get_ref())?;
        let types = flat.is_some().then(|| batch.schema());
        Ok(SpilledBatch { file: Arc::clone(file), block, types, rows: batch.num_rows() as u64, nbytes })
    }

    fn read(&self) -> Result<RecordBatch, ArrowError> {
        let mut message = arrow::buffer::Buffer::from(self.file.read_block(&self.block)?);
        let mut decoder = StreamDecoder::new();
        while !message.is_empty() {
            if let Some(batch) = decoder.decode(&mut message)? {
                return self.types.as_ref().map_or(Ok(batch.clone()), |types| cast_to(&batch, types));
            }
        }
        Err(io::Error::from(io::ErrorKind::UnexpectedEof).into())
    }
}

impl OutputBatch {
    fn get(&self) -> Result<RecordBatch, ArrowError> {
        match self {
            OutputBatch::InMemory(batch) => Ok(batch.clone()),
            OutputBatch::Spilled(spilled) => spilled.read(),
        }
    }

    fn rows(&self) -> u64 {
        match self {
            OutputBatch::InMemory(batch) => batch.num_rows() as u64,
            OutputBatch::Spilled(spilled) => spilled.rows,
        }
    }

    fn nbytes(&self) -> u64 {
        match self {
            OutputBatch::InMemory(batch) => nbytes_of(batch),
            OutputBatch::Spilled(spilled) => spilled.nbytes,
        }
    }
}

impl Batches {
    pub fn new(batches: Vec<RecordBatch>) -> Batches {
        Batches::with_spilled(batches.into_iter().map(OutputBatch::InMemory).collect())
    }

    pub fn with_spilled(batches: Vec<OutputBatch>) -> Batches {
        let nbytes = batches.iter().map(OutputBatch::nbytes).sum();
        Batches { batches, nbytes }
    }

    /// The batches. Those on disk are read one at a time.
    pub fn iter(&self) -> impl Iterator<Item = Result<RecordBatch, ArrowError>> + '_ {
        self.batches.iter().map(OutputBatch::get)
    }

    /// Like [`iter`](Batches::iter), but the iterator owns a reference to the batches.
    pub fn iter_shared(self: Arc<Batches>) -> impl Iterator<Item = Result<RecordBatch, ArrowError>> + Send + 'static {
        (0..self.batches.len()).map(move |index| self.batches[index].get())
    }

    pub fn size(&self) -> u64 {
        self.nbytes
    }

    pub fn rows(&self) -> u64 {
        self.batches.iter().map(OutputBatch::rows).sum()
    }

    /// Splits the rows into `count` runs of equal length. Batches that need no slicing stay in memory or on disk.
    pub fn split(&self, count: usize) -> Result<Vec<Batches>, ArrowError> {
        let mut runs = vec![Vec::new(); count.max(1)];
        let run_rows = (self.rows() as usize).div_ceil(runs.len());
        let mut position = 0;
        for batch in &self.batches {
            let (rows, mut offset) = (batch.rows() as usize, 0);
            while offset < rows {
                let length = (rows - offset).min(run_rows - position % run_rows);
                runs[position / run_rows].push(match length == rows {
                    true => batch.clone(),
                    false => OutputBatch::InMemory(batch.get()?.slice(offset, length)),
                });
                offset += length;
                position += length;
            }
        }
        Ok(runs.into_iter().map(Batches::with_spilled).collect())
    }

    /// Encodes the batches; `None` if there are none. If Arrow IPC cannot encode the types of the columns, these are
    /// encoded beside the stream.
    fn encode(&self) -> Result<Option<BatchStream>, ArrowError> {
        let Some(first) = self.batches.first() else { return Ok(None) };
        let schema = first.get()?.schema();
        let Some(flat) = flat_schema(&schema) else { return self.encode_stream(&schema, Ok).map(Some) };
        let types = protobuf::Schema::try_from(schema.as_ref());
        let types = types.map_err(|error| ArrowError::ExternalError(Box::new(error)))?;
        let stream = self.encode_stream(&flat, |batch| cast_to(&batch, &flat))?;
        Ok(Some(BatchStream { types: Some(types.encode_to_vec()), ..stream }))
    }

    /// Encodes the batches as a stream with this schema. `convert` converts each batch to it.
    fn encode_stream(
        &self,
        schema: &Schema,
        convert: impl Fn(RecordBatch) -> Result<RecordBatch, ArrowError>,
    ) -> Result<BatchStream, ArrowError> {
        let mut lengths = Vec::with_capacity(self.batches.len() + 1);
        let bytes = Buffer::written(|out| {
            let mut writer = StreamWriter::try_new(CountingWriter { out, nbytes: 0 }, schema)?;
            lengths.push(writer.get_mut().take_count());
            for (index, batch) in self.batches.iter().enumerate() {
                writer.write(&convert(batch.get()?)?)?;
                if index + 1 == self.batches.len() {
                    // Arrow decodes a batch without buffers only once another message follows.
                    writer.finish()?;
                }
                lengths.push(writer.get_mut().take_count());
            }
            Ok::<(), ArrowError>(())
        })?;
        Ok(BatchStream { types: None, lengths, bytes })
    }

    fn decode(stream: BatchStream) -> Result<Batches, ArrowError> {
        let BatchStream { types, lengths, bytes } = stream;
        let nbytes = bytes.len() as u64;
        let mut rest = bytes.0;
        let mut decoder = StreamDecoder::new();
        let mut batches = Vec::<RecordBatch>::new();
        for length in lengths {
            let length = usize::try_from(length).ok().filter(|length| *length <= rest.len());
            let length = length.ok_or_else(|| ArrowError::IpcError("a stream of batches is truncated".to_owned()))?;
            let mut message = arrow::buffer::Buffer::from(rest.split_to(length));
            while !message.is_empty() {
                batches.extend(decoder.decode(&mut message)?);
            }
        }
        decoder.finish()?;
        if let Some(types) = types {
            let types = protobuf::Schema::decode(&*types);
            let types = types.map_err(|error| ArrowError::IpcError(format!("malformed types: {error}")))?;
            let types = Schema::try_from(&types).map_err(|error| ArrowError::ExternalError(Box::new(error)))?;
            // A cast to any other type could allocate memory for an untrusted length in that type.
            if batches.first().is_some_and(|batch| !flattens_to(&types, batch.schema_ref())) {
                return Err(ArrowError::IpcError("the types are not those of the batches".to_owned()));
            }
            let types = Arc::new(types);
            batches = batches.iter().map(|batch| cast_to(batch, &types)).collect::<Result<_, _>>()?;
        }
        Ok(Batches { batches: batches.into_iter().map(OutputBatch::InMemory).collect(), nbytes })
    }
}

/// Encoded batches. They share one buffer, so that even small batches use shared memory between workers of a host. Each
/// decodes to its own slice of the buffer, so that memory accounting counts each batch once.
#[derive(Serialize, Deserialize)]
struct BatchStream {
    /// The types of the columns, if Arrow IPC cannot encode them.
    types: Option<Vec<u8>>,
    /// The number of bytes of the schema, and then of each batch with its dictionaries.
    lengths: Vec<u64>,
    /// An Arrow IPC stream.
    bytes: Buffer,
}

/// Counts the bytes that go to `out`.
struct CountingWriter<'a> {
    out: &'a mut dyn Write,
    nbytes: u64,
}

impl CountingWriter<'_> {
    /// The number of bytes since the last call.
    fn take_count(&mut self) -> u64 {
        std::mem::take(&mut self.nbytes)
    }
}

impl Write for CountingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.nbytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// The approximate size of a message without the bytes of its columns, padding included.
const MESSAGE_OVERHEAD_BYTES: usize = 4096;

/// The encoded size of a batch. For shared buffers, only its own rows count.
pub fn nbytes_of(batch: &RecordBatch) -> u64 {
    let columns = batch.columns().iter().map(|column| column.to_data());
    columns.map(|data| (data.get_slice_memory_size().unwrap_or_default() + viewed_bytes(&data)) as u64).sum()
}

/// The size of the strings that an array's views refer to. Arrow omits them from the size of a slice.
fn viewed_bytes(data: &ArrayData) -> usize {
    let string_bytes = match data.data_type() {
        DataType::Utf8View | DataType::BinaryView => {
            let views = data.buffers().first().map_or(&[][..], |views| views.typed_data::<u128>());
            let views = views.iter().skip(data.offset()).take(data.len());
            views.map(|view| *view as u32).filter(|len| *len > MAX_INLINE_VIEW_LEN).map(|len| len as usize).sum()
        }
        _ => 0,
    };
    string_bytes + data.child_data().iter().map(viewed_bytes).sum::<usize>()
}

impl Serialize for Batches {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if size::is_counting() {
            let spilled = |batch: &OutputBatch| matches!(batch, OutputBatch::Spilled(_)).then(|| batch.nbytes());
            size::count_on_disk(self.batches.iter().filter_map(spilled).sum());
            return size::count(serializer, self.nbytes);
        }
        self.encode().map_err(S::Error::custom)?.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Batches {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Batches, D::Error> {
        let stream = Option::<BatchStream>::deserialize(deserializer)?;
        stream.map_or_else(|| Ok(Batches::default()), Batches::decode).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, DictionaryArray, Int64Array, ListArray, NullArray, StringViewArray, StructArray};
    use arrow::buffer::OffsetBuffer;
    use arrow::compute::cast;
    use arrow::datatypes::{Field, Int32Type};
    use arrow::record_batch::RecordBatchOptions;
    use starling_core::ids::{JobId, TaskId};
    use starling_runtime::store::{MemoryConfig, Store};
    use starling_runtime::value::{Encoded, LiveValue, Value};

    use super::*;

    fn batch(from: i64) -> RecordBatch {
        let numbers: Int64Array = (from..from + 1000).map(Some).collect();
        let texts: StringViewArray = (from..from + 1000).map(|n| Some(format!("a text of some length {n}"))).collect();
        let dictionary: DictionaryArray<Int32Type> = (from..from + 1000).map(|n| ["x", "y"][n as usize % 2]).collect();
        let columns = [("n", Arc::new(numbers) as ArrayRef), ("t", Arc::new(texts)), ("d", Arc::new(dictionary))];
        RecordBatch::try_from_iter(columns).unwrap()
    }

    fn all(batches: &Batches) -> Vec<RecordBatch> {
        batches.iter().collect::<Result<_, _>>().unwrap()
    }

    #[test]
    fn the_size_of_a_slice_counts_only_its_own_strings() {
        let texts: StringViewArray = (0..1000).map(|n| Some(format!("{n:0100}"))).collect();
        let list = ListArray::new(
            Arc::new(Field::new_list_field(DataType::Utf8View, true)),
            OffsetBuffer::from_lengths([1000]),
            Arc::new(texts.clone()),
            None,
        );
        let batch = RecordBatch::try_from_iter([("t", Arc::new(texts) as ArrayRef)]).unwrap();
        assert_eq!(nbytes_of(&batch.slice(10, 100)), 100 * (16 + 100));
        let nested = RecordBatch::try_from_iter([("l", Arc::new(list) as ArrayRef)]).unwrap();
        assert!((116_000..116_100).contains(&nbytes_of(&nested)), "{}", nbytes_of(&nested));
    }

    #[test]
    fn batches_on_disk_are_the_same_and_take_no_memory() {
        let temp_dir = tempfile::tempdir().unwrap();
        let memory =
            MemoryConfig { spill_directory: Some(temp_dir.path().to_owned()), ..MemoryConfig::limited(1 << 20) };
        let store = Store::start(&memory).unwrap();
        let file = Arc::new(store.scratch().unwrap().unwrap());
        let in_memory = Batches::new(vec![batch(0), batch(1000).slice(10, 500)]);
        let spilled =
            in_memory.iter().map(|batch| OutputBatch::Spilled(SpilledBatch::write(&file, &batch.unwrap()).unwrap()));
        let spilled = Batches::with_spilled(spilled.collect());
        assert_eq!((spilled.rows(), spilled.size()), (1500, in_memory.size()));
        assert_eq!(all(&spilled), all(&in_memory));
        assert_eq!(all(&Encoded::of(&spilled).unwrap().decode().unwrap()), all(&in_memory));
        let task = TaskId::new(JobId(0), 0);
        assert_eq!(store.insert(task, Value::live(spilled)).unwrap(), in_memory.size());
        assert_eq!((store.nbytes(), store.spilled_bytes()), (0, in_memory.size()));
    }

    #[test]
    fn batches_are_decoded_as_they_were() {
        let batches = Batches::new(vec![batch(0), batch(1000).slice(10, 500)]);
        let decoded: Batches = Encoded::of(&batches).unwrap().decode().unwrap();
        assert_eq!(all(&decoded), all(&batches));
    }

    /// The first buffer of the first column of each batch.
    fn first_buffers(batches: &Batches) -> Vec<arrow::buffer::Buffer> {
        all(batches).iter().map(|batch| batch.column(0).to_data().buffers()[0].clone()).collect()
    }

    #[test]
    fn decoding_does_not_copy_buffers() {
        let encoded = Encoded::of(&Batches::new((0..20).map(|index| batch(1000 * index)).collect())).unwrap();
        let [stream] = &*encoded.buffers else { panic!("{} buffers", encoded.buffers.len()) };
        let decoded: Batches = encoded.decode().unwrap();
        let stream_range = stream.as_ptr_range();
        assert!(first_buffers(&decoded).iter().all(|buffer| stream_range.contains(&buffer.as_ptr())));
    }

    #[test]
    fn the_memory_of_decoded_batches_is_counted_once() {
        let encoded = Encoded::of(&Batches::new((0..20).map(|index| batch(1000 * index)).collect())).unwrap();
        let decoded: Batches = encoded.decode().unwrap();
        let counted: usize = first_buffers(&decoded).iter().map(|buffer| buffer.capacity()).sum();
        assert!(counted as u64 <= encoded.nbytes(), "{counted} of {}", encoded.nbytes());
    }

    #[test]
    fn a_stream_that_is_shorter_than_its_batches_is_an_error() {
        let mut encoded = Encoded::of(&Batches::new(vec![batch(0)])).unwrap();
        encoded.buffers[0].truncate(1000);
        assert!(encoded.decode::<Batches>().is_err());
    }

    #[test]
    fn dictionaries_of_dictionaries_are_decoded_as_they_were_wherever_they_are() {
        let dictionary = |keys, values| DataType::Dictionary(Box::new(keys), Box::new(values));
        let nested = dictionary(DataType::Int32, dictionary(DataType::Int8, DataType::Utf8));
        let texts: ArrayRef = Arc::new(StringViewArray::from_iter([Some("x"), None, Some("y"), Some("x")]));
        // Arrow adds one dictionary level at a time, not two.
        let single_level = cast(&texts, &dictionary(DataType::Int8, DataType::Utf8)).unwrap();
        let column = |data_type: &DataType| cast(&single_level, data_type).unwrap();
        let field = Arc::new(Field::new("d", nested.clone(), true));
        let object: ArrayRef = Arc::new(StructArray::from(vec![(field, column(&nested))]));
        let items = Arc::new(Field::new_list_field(nested.clone(), true));
        let list = ListArray::new(items, OffsetBuffer::from_lengths([1, 0, 2, 1]), column(&nested), None);
        let columns = [("a", column(&nested)), ("b", object), ("c", Arc::new(list)), ("d", texts.clone())];
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        let batches = Batches::new(vec![batch.clone(), batch.slice(1, 2)]);
        let decoded: Batches = Encoded::of(&batches).unwrap().decode().unwrap();
        assert_eq!(all(&decoded), all(&batches));
    }

    #[test]
    fn batches_without_buffers_are_decoded_too() {
        let options = RecordBatchOptions::new().with_row_count(Some(7));
        let no_columns = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &options).unwrap();
        let nulls = RecordBatch::try_from_iter([("n", Arc::new(NullArray::new(7)) as ArrayRef)]).unwrap();
        for batch in [no_columns, nulls, batch(0).slice(0, 0)] {
            for count in [1, 2] {
                let batches = Batches::new(vec![batch.clone(); count]);
                let decoded: Batches = Encoded::of(&batches).unwrap().decode().unwrap();
                assert_eq!(all(&decoded), all(&batches));
            }
        }
    }

    #[test]
    fn no_batches_have_an_empty_encoding() {
        let encoded = Encoded::of(&Batches::default()).unwrap();
        assert!(encoded.buffers.is_empty());
        assert!(all(&encoded.decode::<Batches>().unwrap()).is_empty());
    }

    #[test]
    fn the_size_is_about_that_of_the_encoding_and_is_not_found_by_encoding() {
        let batches = Batches::new(vec![batch(0).slice(100, 200)]);
        let (counted, encoded) = (batches.nbytes().unwrap(), Encoded::of(&batches).unwrap().nbytes());
        // Strings outside of the slice are still among the encoded buffers until they are gathered.
        assert!(counted > 0 && counted < 2 * encoded && encoded < 10 * counted, "{counted} {encoded}");
    }

    #[test]
    fn types_that_are_not_those_of_the_batches_are_an_error() {
        let stream = Batches::new(vec![batch(0)]).encode().unwrap().unwrap();
        let types = protobuf::Schema::try_from(&Schema::new(vec![Field::new("n", DataType::Utf8, true)])).unwrap();
        assert!(Batches::decode(BatchStream { types: Some(types.encode_to_vec()), ..stream }).is_err());
    }

    #[test]
    fn an_invalid_stream_is_an_error() {
        let stream = BatchStream { types: None, lengths: vec![100], bytes: vec![1_u8; 100].into() };
        let invalid = Encoded::of(&Some(stream)).unwrap();
        assert!(invalid.decode::<Batches>().is_err());
    }
}
