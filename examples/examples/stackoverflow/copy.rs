//! Conversion of posts to the CSV that the report reads, normalizing dates and numbers.
//!
//! The copy keeps only the length of each body. The report needs no more, and this saves disk space.

use std::path::Path;

use serde::{Deserialize, Serialize};
use starling::bag::{TextOptions, WriteOptions};
use starling::csv::CsvOptions;
use starling::prelude::*;
use starling::stackexchange::{Moment, ReportOptions};

/// The name of the conversion step in the report's list of queries.
pub(crate) const COPY_STEP: &str = "copy the posts";

/// The copy's columns: those that the report reads, with an empty body, and the length of the original body.
const HEADER: &str = "Id,PostTypeId,AcceptedAnswerId,ParentId,CreationDate,Score,OwnerUserId,Tags,Body,BodyBytes";

/// The length of a date with milliseconds.
const DATE_LEN: usize = 23;

/// The files of a copy, with a total that the report cannot compute from them.
pub(crate) struct ConvertedPosts {
    /// The pattern that matches the files.
    pub(crate) files: String,
    /// The total length of the original bodies, in bytes.
    pub(crate) body_bytes: u64,
}

/// Copies the posts of `options` into `directory`, with one file for each partition.
pub(crate) async fn copy_posts(
    cluster: &Cluster,
    options: &ReportOptions,
    is_xml: bool,
    directory: &Path,
) -> Result<ConvertedPosts, BagError> {
    let posts: Bag<Post> = if is_xml {
        let text = TextOptions { block_bytes: options.block_bytes, ..TextOptions::default() };
        Bag::read_xml_rows(cluster, &options.input, text)
    } else {
        let csv = CsvOptions { block_bytes: options.block_bytes, ..CsvOptions::default() };
        Bag::read_csv(cluster, &options.input, csv)
    };
    let lines: Bag<String> = posts.map(task!(|post: Post| post.line()));
    let mut lines: Bag<String> = lines.map_partitions(task!(|lines: Vec<String>| {
        let mut file = vec![HEADER.to_owned()];
        file.extend(lines);
        file
    }));
    if let Some(progress) = options.progress.clone() {
        lines = lines.on_progress(move |done, total| progress(COPY_STEP, done, total));
    }
    let files = directory.join("*.csv").display().to_string();
    lines.to_text_files(&files, WriteOptions::default()).await?;

    let lengths = Bag::<BodyLength>::read_csv(cluster, &files, CsvOptions::default());
    let body_bytes = lengths.map(task!(|post: BodyLength| post.body_bytes)).sum().await?;
    Ok(ConvertedPosts { files, body_bytes })
}

/// A post in any of the formats.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Post {
    id: IntegerText,
    post_type_id: IntegerText,
    accepted_answer_id: Option<IntegerText>,
    parent_id: Option<IntegerText>,
    creation_date: Date,
    score: Option<IntegerText>,
    owner_user_id: Option<IntegerText>,
    tags: Option<String>,
    body: Option<String>,
}

impl Post {
    /// The post as a CSV line with the columns of [`HEADER`].
    fn line(&self) -> String {
        let tags = self.tags.as_deref().unwrap_or_default().replace('"', "\"\"");
        let body_bytes = self.body.as_deref().map_or(0, str::len);
        format!(
            "{},{},{},{},{},{},{},\"{tags}\",,{body_bytes}",
            self.id.0,
            self.post_type_id.0,
            digits(self.accepted_answer_id.as_ref()),
            digits(self.parent_id.as_ref()),
            self.creation_date.0,
            digits(self.score.as_ref()),
            digits(self.owner_user_id.as_ref()),
        )
    }
}

fn digits(number: Option<&IntegerText>) -> &str {
    number.map_or("", |number| number.0.as_str())
}

/// The column of a copied post that has the length of its body.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BodyLength {
    body_bytes: u64,
}

/// The digits of an integer. In columns with missing values pandas writes 12 as `12.0`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String")]
struct IntegerText(String);

impl TryFrom<String> for IntegerText {
    type Error = String;

    fn try_from(text: String) -> Result<IntegerText, String> {
        let integer = match text.split_once('.') {
            Some((integer, rest)) if rest.bytes().all(|digit| digit == b'0') => integer,
            _ => text.as_str(),
        };
        match integer.parse::<i64>() {
            Ok(number) => Ok(IntegerText(number.to_string())),
            Err(_) => Err(format!("{text:?} is not a whole number")),
        }
    }
}

/// A date and time in the format of the dumps. The Data Explorer and pandas write a space instead of the `T`, and
/// pandas writes microseconds.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Date(String);

impl TryFrom<String> for Date {
    type Error = String;

    fn try_from(text: String) -> Result<Date, String> {
        let mut date = text.replacen(' ', "T", 1);
        if date.get(DATE_LEN..).is_some_and(|rest| rest.bytes().all(|digit| digit == b'0')) {
            date.truncate(DATE_LEN);
        }
        match Moment::parse(&date) {
            Some(_) => Ok(Date(date)),
            None => Err(format!("{text:?} is not a date and time such as 2014-03-13T20:32:04.033")),
        }
    }
}
