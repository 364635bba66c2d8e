//! A seeded generator of synthetic Stack Overflow posts files of any size, with the expected report for each.
//!
//! Bodies are HTML in quoted fields, with newlines, commas and doubled quotes. Answers follow their questions at some
//! distance. Tags, owners and lengths are distributed as unevenly as in real files.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use starling_core::splitmix::SplitMix64;
use starling_runtime::whole_file;

use super::post::{ANSWER, QUESTION};
use super::report::{Facts, TOP_ANSWERERS, TOP_TAGS};
use super::time::{Moment, Month};

/// The generator's version, part of the cache file name. Increment it when the same options produce different output.
const VERSION: u32 = 1;

/// The number of posts that are planned together. An answer is in the same batch as its question.
const BATCH: usize = 1024;

/// An answer belongs to one of this many latest questions.
const OPEN_QUESTIONS: usize = 200;

/// Options for a generated file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GenerateOptions {
    /// The smallest size of the file in bytes. The file ends with the batch of posts that reaches it.
    pub size: u64,
    /// The seed of the random content.
    pub seed: u64,
    /// If set, quoted fields hold no newlines, so that every record is one line.
    pub clean: bool,
}

impl Default for GenerateOptions {
    fn default() -> GenerateOptions {
        GenerateOptions { size: 200_000_000, seed: 1, clean: false }
    }
}

/// Returns the path of the file with these options in `directory`, and whether this call generated it. The file is
/// renamed into place once complete.
pub fn cached_posts(directory: &Path, options: &GenerateOptions) -> io::Result<(PathBuf, bool)> {
    let GenerateOptions { size, seed, clean } = options;
    let kind = if *clean { "clean" } else { "posts" };
    let name = format!("starling-{kind}-v{VERSION}-{size}-{seed}.csv");
    let path = directory.join(&name);
    if path.is_file() {
        return Ok((path, false));
    }
    fs::create_dir_all(directory)?;
    // Another process may make the same file. Each writes to its own path, and either may be renamed.
    let temporary = directory.join(format!(".{name}.{}", std::process::id()));
    let result = File::create(&temporary)
        .and_then(|mut file| generate(options, &mut file))
        .and_then(|_| whole_file::put_in_place(&temporary, &path));
    if result.is_err() {
        // Best-effort cleanup: the write error is the one to report.
        let _ = fs::remove_file(&temporary);
    }
    result.map(|()| (path, true))
}

/// Writes a file, and returns the facts that a report on it must find.
pub fn generate(options: &GenerateOptions, output: &mut impl Write) -> io::Result<Facts> {
    let mut generator = Generator::new(options);
    generator.text.extend_from_slice(
        b"Id,PostTypeId,AcceptedAnswerId,ParentId,CreationDate,Score,ViewCount,Body,OwnerUserId,Title,Tags,AnswerCount,\
          CommentCount,FavoriteCount\n",
    );
    let mut nbytes = 0;
    loop {
        nbytes += generator.text.len() as u64;
        output.write_all(&generator.text)?;
        generator.text.clear();
        if nbytes >= options.size {
            output.flush()?;
            return Ok(generator.tally.facts());
        }
        generator.batch();
    }
}

/// The kind of a post in a batch.
#[derive(Clone, Copy)]
enum PlannedPost {
    /// A question, with the batch index of its accepted answer and its answer count.
    Question { accepted: Option<usize>, answers: u32 },
    /// An answer to the question at this batch index.
    Answer { question: usize },
    /// The description of a tag.
    TagWiki,
}

struct Generator {
    random: Random,
    clean: bool,
    /// The text of the current batch.
    text: Vec<u8>,
    body: Vec<u8>,
    next_id: i64,
    clock: i64,
    plan: Vec<PlannedPost>,
    dates: Vec<i64>,
    tally: PostTally,
}

impl Generator {
    fn new(options: &GenerateOptions) -> Generator {
        Generator {
            random: Random(SplitMix64::new(options.seed)),
            clean: options.clean,
            text: Vec::with_capacity(8 << 20),
            body: Vec::new(),
            next_id: 1,
            // 2008-07-31T21:42:52, the time of Stack Overflow's first question.
            clock: 1_217_540_572_000,
            plan: Vec::new(),
            dates: Vec::new(),
            tally: PostTally::default(),
        }
    }

    fn batch(&mut self) {
        self.plan();
        for index in 0..BATCH {
            self.post(index);
        }
        self.next_id += BATCH as i64;
    }

    fn plan(&mut self) {
        self.plan.clear();
        self.dates.clear();
        let mut questions: Vec<usize> = Vec::new();
        for index in 0..BATCH {
            self.clock += 20_000 + self.random.below(400_000) as i64;
            self.dates.push(self.clock);
            let roll = self.random.below(1000);
            if roll < 8 {
                self.plan.push(PlannedPost::TagWiki);
            } else if roll < 320 || questions.is_empty() {
                questions.push(index);
                self.plan.push(PlannedPost::Question { accepted: None, answers: 0 });
            } else {
                let open = questions.len().min(OPEN_QUESTIONS);
                let question = questions[questions.len() - 1 - self.random.skewed(open as u64) as usize];
                let accept = self.random.below(10) < 4;
                if let PlannedPost::Question { accepted, answers } = &mut self.plan[question] {
                    *answers += 1;
                    if accept && accepted.is_none() {
                        *accepted = Some(index);
                    }
                }
                self.plan.push(PlannedPost::Answer { question });
            }
        }
    }

    fn post(&mut self, index: usize) {
        let planned = self.plan[index];
        let date = Moment(self.dates[index]);
        let first = self.next_id;
        let kind = match planned {
            PlannedPost::Question { .. } => QUESTION,
            PlannedPost::Answer { .. } => ANSWER,
            PlannedPost::TagWiki => 5,
        };
        let score = if kind == 5 { 0 } else { self.random.skewed(60) as i64 - 2 };
        push_number(&mut self.text, first + index as i64);
        self.text.push(b',');
        push_number(&mut self.text, i64::from(kind));
        self.text.push(b',');
        if let PlannedPost::Question { accepted: Some(answer), .. } = planned {
            push_number(&mut self.text, first + answer as i64);
            self.tally.accepted += 1;
            self.tally.accepted_millis += self.dates[answer] - date.0;
        }
        self.text.push(b',');
        if let PlannedPost::Answer { question } = planned {
            push_number(&mut self.text, first + question as i64);
        }
        self.text.push(b',');
        date.write(&mut self.text);
        self.text.push(b',');
        push_number(&mut self.text, score);
        self.text.push(b',');
        if kind == QUESTION {
            let views = 20 + self.random.skewed(50_000);
            push_number(&mut self.text, views as i64);
        }
        self.text.push(b',');
        self.body();
        self.text.push(b',');
        let owner = (self.random.below(50) > 0).then(|| 1 + self.random.skewed(20_000) as i64);
        if let Some(owner) = owner {
            push_number(&mut self.text, owner);
        }
        self.text.push(b',');
        self.tally.post(kind, score, owner);
        if let PlannedPost::Question { answers, .. } = planned {
            self.title();
            self.text.push(b',');
            self.tags();
            self.text.push(b',');
            push_number(&mut self.text, i64::from(answers));
            self.tally.question(date.month());
        } else {
            self.text.extend_from_slice(b",,");
        }
        self.text.push(b',');
        let comments = self.random.skewed(12) as i64;
        push_number(&mut self.text, comments);
        self.text.push(b',');
        if kind == QUESTION && self.random.below(5) == 0 {
            let favorites = 1 + self.random.skewed(40) as i64;
            push_number(&mut self.text, favorites);
        }
        self.text.push(b'\n');
    }

    /// Writes a body of paragraphs with some code and lists, about 1.3 kB on average.
    fn body(&mut self) {
        self.body.clear();
        let blocks = 1 + self.random.skewed(9);
        for _ in 0..blocks {
            match self.random.below(10) {
                0 | 1 => self.code(),
                2 => self.list(),
                _ => {
                    self.body.extend_from_slice(b"<p>");
                    let words = 15 + self.random.below(70);
                    self.words(words, true);
                    self.body.extend_from_slice(b"</p>\n\n");
                }
            }
        }
        if self.clean {
            self.body.iter_mut().filter(|byte| **byte == b'\n').for_each(|byte| *byte = b' ');
        }
        self.tally.body_bytes += self.body.len() as u64;
        push_quoted(&mut self.text, &self.body);
    }

    fn code(&mut self) {
        self.body.extend_from_slice(b"<pre><code>");
        for _ in 0..2 + self.random.below(10) {
            let line = CODE[self.random.below(CODE.len() as u64) as usize];
            self.body.extend_from_slice(line.as_bytes());
            self.body.push(b'\n');
        }
        self.body.extend_from_slice(b"</code></pre>\n\n");
    }

    fn list(&mut self) {
        self.body.extend_from_slice(b"<ul>\n");
        for _ in 0..2 + self.random.below(4) {
            self.body.extend_from_slice(b"<li>");
            let words = 5 + self.random.below(12);
            self.words(words, false);
            self.body.extend_from_slice(b"</li>\n");
        }
        self.body.extend_from_slice(b"</ul>\n\n");
    }

    /// Writes words with commas between them, and with links and quotations if `rich` is set.
    fn words(&mut self, count: u64, rich: bool) {
        for number in 0..count {
            // One random number serves the word and everything around it, since this loop makes nearly all of the file.
            let draw = self.random.next();
            let (roll, comma) = ((draw >> 32) % 60, (draw >> 48).is_multiple_of(12));
            let word = WORDS[(((draw & 0xffff_ffff) * WORDS.len() as u64) >> 32) as usize].as_bytes();
            if number > 0 {
                self.body.extend_from_slice(if comma { b", " } else { b" " });
            }
            match roll {
                0 if rich => {
                    self.body.extend_from_slice(b"<a href=\"http://example.com/");
                    self.body.extend_from_slice(word);
                    self.body.extend_from_slice(b"\" rel=\"nofollow\">");
                    self.body.extend_from_slice(word);
                    self.body.extend_from_slice(b"</a>");
                }
                1 if rich => {
                    self.body.push(b'"');
                    self.body.extend_from_slice(word);
                    self.body.push(b'"');
                }
                _ => self.body.extend_from_slice(word),
            }
        }
        self.body.push(b'.');
    }

    fn word(&mut self) -> &'static str {
        WORDS[self.random.below(WORDS.len() as u64) as usize]
    }

    fn title(&mut self) {
        let quoted = self.random.below(8) == 0;
        if quoted {
            self.text.extend_from_slice(b"\"How, or why, does ");
        } else {
            self.text.extend_from_slice(b"How to ");
        }
        for _ in 0..4 + self.random.below(6) {
            let word = self.word();
            self.text.extend_from_slice(word.as_bytes());
            self.text.push(b' ');
        }
        self.text.extend_from_slice(if quoted { b"\"\"at all\"\"?\"" } else { b"well?" });
    }

    fn tags(&mut self) {
        let count = 1 + self.random.below(5) as usize;
        let mut chosen = [usize::MAX; 5];
        for number in 0..count {
            let tag = self.random.skewed(TAGS.len() as u64 * 32) as usize;
            if chosen[..number].contains(&tag) {
                continue;
            }
            chosen[number] = tag;
            self.tally.tag(tag);
            self.text.push(b'<');
            push_tag(&mut self.text, tag);
            self.text.push(b'>');
        }
    }
}

/// Writes the name of a tag. All but the most frequent tags also have a version.
fn push_tag(text: &mut Vec<u8>, tag: usize) {
    text.extend_from_slice(TAGS[tag % TAGS.len()].as_bytes());
    if tag >= TAGS.len() {
        text.push(b'-');
        push_number(text, (tag / TAGS.len()) as i64 + 1);
    }
}

fn push_number(text: &mut Vec<u8>, number: i64) {
    // Writing to a Vec cannot fail.
    let _ = write!(text, "{number}");
}

/// Appends a quoted field.
fn push_quoted(text: &mut Vec<u8>, field: &[u8]) {
    text.push(b'"');
    let mut rest = field;
    while let Some(quote) = memchr::memchr(b'"', rest) {
        text.extend_from_slice(&rest[..=quote]);
        text.push(b'"');
        rest = &rest[quote + 1..];
    }
    text.extend_from_slice(rest);
    text.push(b'"');
}

/// Random numbers that are the same on every machine.
struct Random(SplitMix64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number below `limit`.
    fn below(&mut self, limit: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(limit)) >> 64) as u64
    }

    /// A number below `limit`. Small numbers are much more frequent, roughly by Zipf's law.
    fn skewed(&mut self, limit: u64) -> u64 {
        let uniform = (self.next() >> 11) as f64 / (1_u64 << 53) as f64;
        ((uniform * uniform * uniform * limit as f64) as u64).min(limit.saturating_sub(1))
    }
}

/// The facts about the posts so far.
#[derive(Default)]
struct PostTally {
    kinds: HashMap<u32, (u64, i64)>,
    tags: HashMap<usize, u64>,
    months: HashMap<Month, u64>,
    answers_by_owner: HashMap<i64, u64>,
    body_bytes: u64,
    accepted: u64,
    accepted_millis: i64,
}

impl PostTally {
    fn post(&mut self, kind: u32, score: i64, owner: Option<i64>) {
        let sums = self.kinds.entry(kind).or_default();
        sums.0 += 1;
        sums.1 += score;
        if let (ANSWER, Some(owner)) = (kind, owner) {
            *self.answers_by_owner.entry(owner).or_default() += 1;
        }
    }

    fn question(&mut self, month: Month) {
        *self.months.entry(month).or_default() += 1;
    }

    fn tag(&mut self, tag: usize) {
        *self.tags.entry(tag).or_default() += 1;
    }

    fn facts(self) -> Facts {
        let tags = self.tags.into_iter().map(|(tag, count)| {
            let mut name = Vec::new();
            push_tag(&mut name, tag);
            (String::from_utf8_lossy(&name).into_owned(), count)
        });
        let mut facts = Facts {
            records: self.kinds.values().map(|(count, _)| count).sum(),
            by_post_type: self.kinds.iter().map(|(kind, (count, _))| (*kind, *count)).collect(),
            score_sum_by_post_type: self.kinds.iter().map(|(kind, (_, sum))| (*kind, *sum)).collect(),
            top_tags: top_counts(tags.collect(), TOP_TAGS),
            questions_per_month: self.months.into_iter().map(|(month, count)| (month.to_string(), count)).collect(),
            body_utf8_bytes: self.body_bytes,
            // Every generated answer names its question.
            answers_with_parent: self.kinds.get(&ANSWER).map_or(0, |(count, _)| *count),
            top_answerers: top_counts(self.answers_by_owner.into_iter().collect(), TOP_ANSWERERS),
            ..Facts::default()
        };
        facts.set_means(self.accepted, self.accepted_millis);
        facts
    }
}

/// The `limit` largest counts. Equal counts are sorted by name.
fn top_counts<T: Ord>(mut counts: Vec<(T, u64)>, limit: usize) -> Vec<(T, u64)> {
    counts.sort_by(|one, other| other.1.cmp(&one.1).then_with(|| one.0.cmp(&other.0)));
    counts.truncate(limit);
    counts
}

const TAGS: [&str; 32] = [
    "c#",
    "java",
    "javascript",
    "php",
    "python",
    "jquery",
    "android",
    "html",
    "c++",
    "ios",
    "css",
    "mysql",
    "sql",
    "asp.net",
    "objective-c",
    "ruby-on-rails",
    ".net",
    "c",
    "arrays",
    "r",
    "json",
    "regex",
    "ajax",
    "xml",
    "linux",
    "django",
    "git",
    "windows",
    "haskell",
    "scala",
    "rust",
    "multithreading",
];

const CODE: [&str; 12] = [
    "for (int i = 0; i &lt; n; i++) {",
    "    printf(\"%d, %d\\n\", i, values[i]);",
    "}",
    "def total(items, start=0):",
    "    return sum((item.price for item in items), start)",
    "SELECT name, count(*) FROM users GROUP BY name;",
    "var element = document.getElementById(\"main\");",
    "if (element == null) { throw new Error(\"no element, sorry\"); }",
    "let parts: Vec&lt;&amp;str&gt; = line.split(',').collect();",
    "$(\"#list li\").each(function (i, item) { console.log(i, item); });",
    "try { read(path); } catch (IOException e) { e.printStackTrace(); }",
    "",
];

const WORDS: [&str; 96] = [
    "the",
    "a",
    "of",
    "to",
    "and",
    "in",
    "is",
    "that",
    "it",
    "for",
    "with",
    "this",
    "on",
    "be",
    "are",
    "as",
    "have",
    "not",
    "you",
    "can",
    "from",
    "but",
    "an",
    "there",
    "what",
    "when",
    "which",
    "would",
    "use",
    "using",
    "code",
    "function",
    "value",
    "data",
    "file",
    "object",
    "class",
    "method",
    "array",
    "string",
    "error",
    "server",
    "client",
    "query",
    "table",
    "column",
    "thread",
    "memory",
    "loop",
    "index",
    "return",
    "variable",
    "type",
    "list",
    "page",
    "button",
    "click",
    "event",
    "request",
    "response",
    "user",
    "name",
    "time",
    "date",
    "number",
    "result",
    "problem",
    "solution",
    "example",
    "following",
    "works",
    "working",
    "however",
    "because",
    "trying",
    "getting",
    "called",
    "without",
    "another",
    "different",
    "application",
    "database",
    "connection",
    "exception",
    "library",
    "version",
    "project",
    "system",
    "question",
    "answer",
    "naïve",
    "café",
    "über",
    "approach",
    "instead",
    "should",
];
