//! Fuzz target for query requests from Python, with their table options and parameters. No table is opened.

use datafusion::sql::parser::DFParser;
use starling_testing::fuzzing::decoder;

use super::{QueryRequest, source_of};

const SAMPLE: &str = r#"{"sql": "", "tables": {"t": ["a.csv"]}, "options": {"t": {"format": "CSV", "header": "true"}},
"temporary": {"p": {"partitions": {"inputs": {"start": 0, "end": 1}, "schema": []}}},
"parameters": {"1": {"list": [{"integer": -1}, "null", {"bytes": "ff"}]}, "name": {"cast": ["1", "Int8"]}}}"#;

decoder!(query_request, "tables", {
    serde_json::from_str::<QueryRequest>(SAMPLE).expect("the sample is a request");
    [SAMPLE]
});

fn query_request(bytes: &[u8]) {
    let Ok(request) = serde_json::from_slice::<QueryRequest>(bytes) else { return };
    for (name, locations) in &request.tables {
        drop(source_of(locations, &request.options.get(name).cloned().unwrap_or_default()));
    }
    let Some(parameters) = &request.parameters else { return };
    for mut statement in DFParser::parse_sql("SELECT $1, $name; SELECT ?").expect("the statements are valid") {
        drop(parameters.bind(&mut statement));
    }
}
