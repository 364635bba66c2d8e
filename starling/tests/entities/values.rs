//! A message, an answer or a state that would not survive its encoding is refused by the name of its type.

use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};
use starling::NodeRole;
use starling::entities::{Context, Durable, Entity, EntityError, Handler};

use crate::common::node;

#[derive(Default, Serialize, Deserialize)]
struct Profile {
    changes: u32,
    nickname: Option<Option<String>>,
    #[serde(flatten)]
    origin: Option<Origin>,
}

#[derive(Serialize, Deserialize)]
struct Origin {
    ip: IpAddr,
}

impl Entity for Profile {
    const NAME: &str = "profile";
}

impl Durable for Profile {}

#[derive(Serialize, Deserialize)]
enum Edit {
    Count,
    Patch(Option<Option<String>>),
    ClearNickname,
    RecordOrigin,
    AnswerSomeNone,
}

impl Handler<Edit> for Profile {
    type Reply = Option<Option<u32>>;

    async fn handle(&mut self, edit: Edit, _: &mut Context<Profile>) -> Self::Reply {
        match edit {
            Edit::Count => return Some(Some(self.changes)),
            Edit::AnswerSomeNone => return Some(None),
            Edit::Patch(nickname) => self.nickname = nickname,
            Edit::ClearNickname => self.nickname = Some(None),
            Edit::RecordOrigin => self.origin = Some(Origin { ip: Ipv4Addr::LOCALHOST.into() }),
        }
        self.changes += 1;
        None
    }
}

starling::entity!(durable Profile: Edit);

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_would_arrive_changed_is_refused_and_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let node = node(NodeRole::Auto, Some(directory.path()), None).await;
    let profile = node.entity::<Profile>("ada");
    profile.send(Edit::Patch(Some(Some("Ada".to_owned())))).await.unwrap();
    let refusal = async |edit, parts: [&str; 2]| {
        let error = profile.send(edit).await.unwrap_err();
        assert!(parts.iter().all(|part| error.to_string().contains(part)), "{error}");
        error
    };
    assert!(matches!(refusal(Edit::Patch(Some(None)), ["values::Edit", "Some(None)"]).await, EntityError::Message(_)));
    assert!(matches!(refusal(Edit::AnswerSomeNone, ["Option<u32>", "Some(None)"]).await, EntityError::Reply(_)));
    for (edit, cause) in [(Edit::ClearNickname, "Some(None)"), (Edit::RecordOrigin, "flatten")] {
        assert!(matches!(refusal(edit, ["values::Profile", cause]).await, EntityError::StateEncoding(_)));
    }
    assert_eq!(profile.send(Edit::Count).await, Ok(Some(Some(1))));
}
