//! The sink for JSON files. It writes NaN and the infinities as strings (`non_finite`).

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::json::writer::LineDelimited;
use datafusion::common::runtime::SpawnedTask;
use datafusion::datasource::file_format::json::JsonSink;
use datafusion::datasource::file_format::write::BatchSerializer;
use datafusion::datasource::file_format::write::demux::DemuxedStreamReceiver;
use datafusion::datasource::file_format::write::orchestration::spawn_writer_tasks_and_join;
use datafusion::datasource::physical_plan::{FileSink, FileSinkConfig};
use datafusion::datasource::sink::{DataSink, DataSinkExec};
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::proto::ExecutionPlanEncodeCtx;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType};
use datafusion_proto::protobuf::PhysicalPlanNode;
use object_store::ObjectStore;

use super::non_finite::json_writer;

/// DataFusion's sink with another serializer. It is sent to workers as DataFusion's, and wrapped again there.
#[derive(Debug)]
pub(crate) struct JsonRowsSink(pub(crate) JsonSink);

/// The `JsonSink` of a sink, whether or not it is wrapped in a [`JsonRowsSink`].
pub(crate) fn as_json_sink(sink: &dyn DataSink) -> Option<&JsonSink> {
    sink.downcast_ref::<JsonRowsSink>().map(|ours| &ours.0).or_else(|| sink.downcast_ref())
}

impl DisplayAs for JsonRowsSink {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt_as(format, f)
    }
}

#[async_trait]
impl DataSink for JsonRowsSink {
    fn schema(&self) -> &SchemaRef {
        self.0.schema()
    }

    async fn write_all(&self, rows: SendableRecordBatchStream, context: &Arc<TaskContext>) -> Result<u64> {
        FileSink::write_all(self, rows, context).await
    }

    fn try_to_proto(
        &self,
        plan: &DataSinkExec,
        context: &ExecutionPlanEncodeCtx<'_>,
    ) -> Result<Option<PhysicalPlanNode>> {
        self.0.try_to_proto(plan, context)
    }
}

#[async_trait]
impl FileSink for JsonRowsSink {
    fn config(&self) -> &FileSinkConfig {
        self.0.config()
    }

    async fn spawn_writer_tasks_and_join(
        &self,
        context: &Arc<TaskContext>,
        demux: SpawnedTask<Result<()>>,
        files: DemuxedStreamReceiver,
        store: Arc<dyn ObjectStore>,
    ) -> Result<u64> {
        let options = self.0.writer_options();
        let (compression, level) = (options.compression.into(), options.compression_level);
        spawn_writer_tasks_and_join(context, Arc::new(JsonLines), compression, level, store, demux, files).await
    }
}

struct JsonLines;

impl BatchSerializer for JsonLines {
    fn serialize(&self, batch: RecordBatch, _: bool) -> Result<Bytes> {
        let mut writer = json_writer().build::<_, LineDelimited>(Vec::new());
        writer.write(&batch)?;
        Ok(writer.into_inner().into())
    }
}
