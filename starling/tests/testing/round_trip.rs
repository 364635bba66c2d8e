//! `round_trip` accepts the values that arrive unchanged, and explains the others.

use serde::{Deserialize, Serialize};
use starling::testing::{RoundTripError, round_trip};
use starling_remote::MESSAGE_BYTES_MAX;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Text { text: String },
    Patch { value: Option<Option<u8>> },
}

#[test]
fn values_pass_by_position_and_by_name() {
    assert_eq!(round_trip(&(1_u8, "text".to_owned(), Some(None::<u8>))), Ok(()));
    assert_eq!(round_trip(&Tagged::Text { text: "hello".to_owned() }), Ok(()));
    assert_eq!(round_trip(&serde_json::json!({"list": [1, null]})), Ok(()));
}

#[test]
fn a_value_that_the_sender_refuses_fails() {
    let refused = round_trip(&Tagged::Patch { value: Some(None) });
    assert!(matches!(refused, Err(RoundTripError::Encode { .. })), "{refused:?}");
    let large = round_trip(&"x".repeat(MESSAGE_BYTES_MAX));
    assert!(matches!(large, Err(RoundTripError::TooLarge { .. })));
}

#[test]
fn a_value_that_the_receiver_refuses_fails() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(try_from = "u8", into = "u8")]
    struct Percent(u8);

    impl TryFrom<u8> for Percent {
        type Error = &'static str;

        fn try_from(number: u8) -> Result<Percent, &'static str> {
            if number <= 100 { Ok(Percent(number)) } else { Err("above 100") }
        }
    }

    impl From<Percent> for u8 {
        fn from(percent: Percent) -> u8 {
            percent.0
        }
    }

    assert_eq!(round_trip(&Percent(100)), Ok(()));
    assert!(matches!(round_trip(&Percent(101)), Err(RoundTripError::Decode { .. })));
}

#[test]
fn a_value_that_arrives_changed_fails() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Order {
        #[serde(skip)]
        cents: u64,
    }

    let error = round_trip(&Order { cents: 5 }).unwrap_err().to_string();
    assert!(error.starts_with("Order { cents: 5 } arrives as Order { cents: 0 }"), "{error}");
}
