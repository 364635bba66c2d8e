//! Fuzz targets for CSV parsing, line reading and multi-member gzip.

use std::io::{Cursor, Read, Write};

use starling_testing::fuzzing::decoder;

use crate::csv_parse::{CsvLayout, Dialect, DialectOptions, RowReader, SniffedColumns};
use crate::input::{Compression, LineRead, LineReader};

starling_testing::watch_allocations!();

decoder!(
    csv_file,
    "text",
    [
        &b"a,b,c\r\n1,\"two \"\"2\"\"\",3\r\n\"x\ny\",,\r\n"[..],
        b"\xef\xbb\xbfsep=;\nTitle\n\nname;price;\nx;1.200,50;\ny;3,5;\n",
        b"a\tb\n\"q\\\"r\"\tcaf\xe9\n# note\n",
        b"\xff\xfea\0|\0b\0\n\x001\0|\0\xe9\0\n\0",
    ]
);

fn csv_file(bytes: &[u8]) {
    let lenient =
        DialectOptions { comment: Some(b'#'), has_header: false, truncated_rows: true, ..DialectOptions::default() };
    for options in [DialectOptions::default(), DialectOptions { decimal: Some(b','), thousands: Some(b'.'), ..lenient }]
    {
        drop(Dialect::sniff("file", bytes, false, &options));
        let Ok((dialect, SniffedColumns { names, unnamed, commas, .. })) =
            Dialect::sniff("file", bytes, true, &options)
        else {
            continue;
        };
        let columns = names.len() as u32;
        let layout = CsvLayout { dialect, columns, unnamed, places: (0..columns).map(Some).collect(), commas };
        let mut rows = RowReader::new(Box::new(Cursor::new(bytes.to_vec())), &layout, &options, 0, 0..names.len());
        for count in 0.. {
            assert!(count <= bytes.len(), "each row takes a byte");
            match rows.advance() {
                Ok(true) => assert_eq!(rows.fields().len(), names.len()),
                Err(malformed) if malformed.is_field_count_mismatch() => {}
                Ok(false) | Err(_) => break,
            }
        }
    }
}

decoder!(lines, "text", ["one\r\n\na line that is longer than the limit\nlast"]);

fn lines(bytes: &[u8]) {
    let mut reader = LineReader::new(bytes, 0, 16);
    while let Ok(LineRead::Whole(offset, line)) = reader.next() {
        assert!(line.len() <= 16 && !line.contains(&b'\n') && bytes[offset as usize..].starts_with(line));
    }
}

decoder!(gzip_members, "text", {
    let mut compressor = Compression::Gzip.pack().expect("gzip needs no feature");
    compressor.write_all(b"one\ntwo\none\ntwo\n").and_then(|()| compressor.finish()).map(|member| member.repeat(2))
});

fn gzip_members(bytes: &[u8]) {
    drop(Compression::Gzip.unpack(bytes).map(|text| text.take(1 << 20).read_to_end(&mut Vec::new())));
}
