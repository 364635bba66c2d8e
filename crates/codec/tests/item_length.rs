//! The end of the first CBOR item is found, so that a trailer can follow it.

use ciborium::{Value, cbor};
use starling_codec::cbor::{decode, encode, item_length};

#[test]
fn an_item_ends_where_its_trailer_begins() {
    let value = cbor!({ "a" => [1, -300, 70_000, u64::MAX, u128::MAX, 0.5, 0.1, null, true], 2 => "x".repeat(300) });
    let definite = encode(&value.unwrap()).unwrap();
    let indefinite = b"\xbf\x61a\x9f\x5f\x41\x00\xff\x7f\x61b\x61c\xff\xff\xff";
    for item in [&definite[..], indefinite, b"\x00", b"\x80"] {
        let with_trailer = [item, b"\xff\x01"].concat();
        assert_eq!(item_length(&with_trailer), Some(item.len()));
        assert_eq!(decode::<Value>(&with_trailer).unwrap(), decode::<Value>(item).unwrap());
        for length in 0..item.len() {
            assert_eq!(item_length(&item[..length]), None);
        }
    }
}

#[test]
fn a_malformed_item_has_no_length() {
    let huge = |initial| [&[initial][..], &[0xff; 8]].concat();
    for item in [&b"\xff"[..], b"\x1c", b"\x1f", b"\xbf\x00\xff", b"\x7f\x00\xff", &huge(0x5b), &huge(0xbb)] {
        assert_eq!(item_length(item), None, "{item:x?}");
    }
}

#[test]
fn the_depth_is_bounded_above_that_of_the_decoder() {
    let nested = |initial: u8, depth| [vec![initial; depth], vec![0]].concat();
    assert_eq!(item_length(&nested(0x81, 256)), Some(257));
    assert_eq!(item_length(&nested(0x81, 1_000_000)), None);
    assert_eq!(item_length(&nested(0xc1, 1_000_000)), None);
}
