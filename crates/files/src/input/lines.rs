//! A line reader with a maximum line length.

use std::io::{self, BufRead, BufReader, Read};

/// Reads the lines of an input one by one.
pub struct LineReader<R> {
    input: BufReader<R>,
    /// The offset of the next line in the decompressed file.
    offset: u64,
    line_bytes_max: u64,
    /// A copy of a line that spans refills of the input's buffer.
    line: Vec<u8>,
    /// The buffered length of the last line, which the next call consumes.
    pending_consume: usize,
}

/// The result of reading a line.
pub enum LineRead<'a> {
    /// A line's offset, and its bytes without the terminator.
    Whole(u64, &'a [u8]),
    /// A line that starts here and is longer than the limit.
    TooLong(u64),
    /// The end of the file.
    End,
}

impl<R: Read> LineReader<R> {
    /// Reads the lines of `input`, which starts at offset `offset` of the decompressed file.
    pub fn new(input: R, offset: u64, line_bytes_max: u64) -> LineReader<R> {
        LineReader {
            input: BufReader::with_capacity(1 << 18, input),
            offset,
            line_bytes_max,
            line: Vec::new(),
            pending_consume: 0,
        }
    }

    /// The offset of the next line in the decompressed file.
    pub fn at(&self) -> u64 {
        self.offset
    }

    /// Skips the next newline and everything before it, but stops at byte `end`.
    pub fn skip_line(&mut self, end: u64) -> io::Result<()> {
        self.input.consume(std::mem::take(&mut self.pending_consume));
        let rest = end.saturating_sub(self.offset);
        self.offset += self.input.by_ref().take(rest).skip_until(b'\n')? as u64;
        Ok(())
    }

    /// Reads the next line. `\n` or `\r\n` at its end is not part of it.
    #[allow(clippy::should_implement_trait, reason = "a line borrows from the reader")]
    pub fn next(&mut self) -> io::Result<LineRead<'_>> {
        self.input.consume(std::mem::take(&mut self.pending_consume));
        let start = self.offset;
        if let Some(newline) = memchr::memchr(b'\n', self.input.fill_buf()?) {
            self.pending_consume = newline + 1;
            self.offset += self.pending_consume as u64;
            let line = &self.input.buffer()[..newline];
            return Ok(self.check_length(start, line));
        }
        self.line.clear();
        // The limit does not include the newline.
        let limit = self.line_bytes_max.saturating_add(2);
        let nread = self.input.by_ref().take(limit).read_until(b'\n', &mut self.line)? as u64;
        if nread == 0 {
            return Ok(LineRead::End);
        }
        self.offset += nread;
        let line = self.line.strip_suffix(b"\n").unwrap_or(&self.line);
        Ok(self.check_length(start, line))
    }

    /// Removes the carriage return at the end of a line, and checks the line's length.
    fn check_length<'a>(&self, start: u64, line: &'a [u8]) -> LineRead<'a> {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if line.len() as u64 > self.line_bytes_max { LineRead::TooLong(start) } else { LineRead::Whole(start, line) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_lines(text: &str, max: u64) -> Vec<Option<String>> {
        let mut lines = LineReader::new(text.as_bytes(), 0, max);
        let mut read_lines = Vec::new();
        loop {
            match lines.next().unwrap() {
                LineRead::Whole(_, line) => read_lines.push(Some(String::from_utf8(line.to_vec()).unwrap())),
                LineRead::TooLong(_) => {
                    read_lines.push(None);
                    return read_lines;
                }
                LineRead::End => return read_lines,
            }
        }
    }

    #[test]
    fn line_length_limit_is_inclusive() {
        for end in ["", "\n", "\r\n"] {
            assert_eq!(read_lines(&format!("12345{end}"), 5), [Some("12345".to_owned())], "{end:?}");
            assert_eq!(read_lines(&format!("123456{end}"), 5), [None], "{end:?}");
        }
        // This line is longer than the buffer.
        let long = "x".repeat(1 << 19);
        assert_eq!(
            read_lines(&format!("a\n{long}\r\nb"), 1 << 20),
            ["a", &long, "b"].map(|line| Some(line.to_owned()))
        );
        assert_eq!(read_lines("\n\na", 5), [Some(String::new()), Some(String::new()), Some("a".to_owned())]);
    }
}
