//! Encodes the snapshots of one actor, and carries the fields that this build does not know from one to the next.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_codec::{DecodeError, EncodeError, Form, Names, UnknownFields, cbor, encode_with_layout};
use starling_remote::{Actors, SNAPSHOT_BYTES_MAX};

pub(super) struct StateCodec {
    actors: Actors,
    has_opted_in: bool,
    has_warned: bool,
    /// Set if the last snapshot went by name.
    last: Option<NamedState>,
}

struct NamedState {
    /// This build's own encoding of the state.
    cbor: Bytes,
    unknown_fields: UnknownFields,
    /// The snapshot, which has both.
    snapshot: Bytes,
}

impl StateCodec {
    pub(super) fn new(actors: Actors, has_opted_in: bool) -> StateCodec {
        StateCodec { actors, has_opted_in, has_warned: false, last: None }
    }

    /// Decodes the snapshot from which the actor starts.
    pub(super) fn decode<T: Serialize + DeserializeOwned>(&mut self, snapshot: &Bytes) -> Result<T, DecodeError> {
        let state: T = self.actors.decode_value(snapshot)?;
        if let Form::ByName { cbor: loaded, naming } = Form::of(snapshot) {
            let cbor = cbor::encode(&state).map_err(DecodeError::ByName)?;
            let decodes = |cbor: &[u8]| self.actors.decode_value::<T>(&naming.mark(cbor)).is_ok();
            let unknown_fields = UnknownFields::find(loaded, &cbor, decodes);
            self.last = Some(NamedState { cbor, unknown_fields, snapshot: snapshot.clone() });
        }
        Ok(state)
    }

    /// The error is the reason why the last snapshot must stay.
    pub(super) fn encode<T: Serialize + DeserializeOwned>(&mut self, state: &T) -> Result<Bytes, String> {
        let names = self.names();
        // The opt-in must not cost a snapshot that postcard can carry.
        let snapshot = match self.encode_with(state, names) {
            Err(error) if names == Names::Always => self.encode_with(state, Names::Never).map_err(|_| error)?,
            outcome => outcome?,
        };
        if Form::of(&snapshot).naming().is_none() {
            self.last = None;
            if names == Names::Always && !std::mem::replace(&mut self.has_warned, true) {
                tracing::warn!(
                    state_type = std::any::type_name::<T>(),
                    "a snapshot cannot use the self-describing encoding, so it keeps no fields of other builds, and \
                     those builds may reject it"
                );
            }
        }
        Ok(snapshot)
    }

    fn encode_with<T: Serialize + DeserializeOwned>(&mut self, state: &T, names: Names) -> Result<Bytes, String> {
        let encoded = encode_with_layout(state, names, SNAPSHOT_BYTES_MAX).map_err(|error| match error {
            EncodeError::ByName(reason) => reason,
            error => error.to_string(),
        })?;
        let Form::ByName { cbor, naming } = Form::of(&encoded) else { return Ok(encoded.into()) };
        let unknown_fields = match &self.last {
            Some(last) if last.cbor == cbor && Form::of(&last.snapshot).naming() == Some(naming) => {
                return Ok(last.snapshot.clone());
            }
            Some(last) => last.unknown_fields.follow_change(&last.cbor, cbor),
            None => UnknownFields::default(),
        };
        let cbor = Bytes::copy_from_slice(cbor);
        let snapshot = Bytes::from(naming.mark(&unknown_fields.merge_into(&cbor)));
        if snapshot.len() > SNAPSHOT_BYTES_MAX {
            return Err(format!(
                "in that encoding it has {} bytes, and the limit is {SNAPSHOT_BYTES_MAX}",
                snapshot.len()
            ));
        }
        self.actors.decode_value::<T>(&snapshot).map_err(|error| format!("it would not load: {error}"))?;
        self.last = Some(NamedState { cbor, unknown_fields, snapshot: snapshot.clone() });
        Ok(snapshot)
    }

    /// A state with fields of other builds stays encoded by name, so that it keeps them.
    fn names(&self) -> Names {
        let has_unknown_fields = self.last.as_ref().is_some_and(|last| !last.unknown_fields.is_empty());
        Names::for_opt_in(self.has_opted_in || has_unknown_fields)
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use starling_runtime::mesh::{MemberInfo, Mesh, MeshConfig, MeshLimits, Role};
    use starling_runtime::store::Store;

    use super::*;
    use crate::node::served_store::ServedStore;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct First {
        debit: u32,
        credit: u32,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Next {
        #[serde(default)]
        limit: u32,
        debit: u32,
        credit: u32,
    }

    async fn actors() -> Actors {
        let member = MemberInfo { name: "node".into(), role: Role::Client, room: 0, keeps: false };
        let config = MeshConfig { keypair: None, listen: vec![], secret: None, member, limits: MeshLimits::default() };
        Actors::new(Mesh::start(config, ServedStore::new(Store::unlimited())).await.unwrap().0, Bytes::new())
    }

    #[tokio::test]
    async fn a_snapshot_by_position_is_refused_once_a_field_has_moved() {
        let mut codec = StateCodec::new(actors().await, false);
        let snapshot = codec.encode(&First { debit: 1, credit: 2 }).unwrap();
        let error = codec.decode::<Next>(&snapshot).unwrap_err().to_string();
        assert!(error.contains("`debit` has moved within Next"), "{error}");
        // A release without layouts reads it, and has written this.
        assert_eq!(postcard::from_bytes(&snapshot), Ok(First { debit: 1, credit: 2 }));
        assert_eq!(codec.decode(&Bytes::from_static(&[1, 2])), Ok(First { debit: 1, credit: 2 }));
    }

    #[tokio::test]
    async fn a_plain_snapshot_is_not_read_as_another_type() {
        let mut codec = StateCodec::new(actors().await, false);
        let snapshot = codec.encode(&70_u64).unwrap();
        let error = codec.decode::<i64>(&snapshot).unwrap_err().to_string();
        assert!(error.contains("an unsigned integer is read as a signed integer"), "{error}");
        assert_eq!(codec.decode(&snapshot), Ok(70_u64));
        // Earlier releases have stored plain states without a layout.
        assert_eq!(codec.decode(&Bytes::from_static(&[70])), Ok(70_u64));
    }

    #[tokio::test]
    async fn a_snapshot_by_name_keeps_its_fields_in_a_build_that_lacks_them() {
        let actors = actors().await;
        for has_opted_in in [true, false] {
            let mut next = StateCodec::new(actors.clone(), true);
            let mut first = StateCodec::new(actors.clone(), has_opted_in);
            let stored = next.encode(&Next { limit: 9, debit: 1, credit: 2 }).unwrap();
            let state: First = first.decode(&stored).unwrap();
            assert_eq!(first.encode(&state).unwrap(), stored);
            let changed = first.encode(&First { debit: 5, ..state }).unwrap();
            assert_eq!(next.decode(&changed), Ok(Next { limit: 9, debit: 5, credit: 2 }));
        }
    }

    #[tokio::test]
    async fn the_opt_in_costs_no_snapshot_that_postcard_carries() {
        let mut codec = StateCodec::new(actors().await, true);
        let nested = codec.encode(&Some(None::<u8>)).unwrap();
        assert_eq!(codec.decode(&nested), Ok(Some(None::<u8>)));
        #[derive(Serialize, Deserialize)]
        struct Row {
            a_name_that_is_far_longer_than_its_value_and_that_is_repeated_in_each_of_the_rows: u8,
        }
        let row = |_| Row { a_name_that_is_far_longer_than_its_value_and_that_is_repeated_in_each_of_the_rows: 1 };
        let rows = codec.encode(&Vec::from_iter((0..110_000).map(row))).unwrap();
        assert!(matches!(Form::of(&rows), Form::ByPosition { layout: Some(_), .. }));
    }

    #[tokio::test]
    async fn a_snapshot_by_name_that_would_not_load_is_not_taken() {
        #[derive(Serialize, Deserialize)]
        #[serde(untagged)]
        enum Amount {
            Large(u128),
        }
        let error = StateCodec::new(actors().await, false).encode(&Amount::Large(1 << 100)).unwrap_err();
        assert!(error.starts_with("it would not load"), "{error}");
    }
}
