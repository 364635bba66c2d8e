//! The WebSocket of a room: `/rooms/NAME`.

use std::time::Duration;

use anyhow::Result;
use axum::Router;
use axum::extract::ws::{Message, WebSocket};
use axum::extract::{Path, State, WebSocketUpgrade};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures::StreamExt;
use tracing::{Instrument, info_span};

use crate::room::Chat;

const ROOM_NAME_BYTES_MAX: usize = 100;
const LINE_BYTES_MAX: usize = 16 * 1024;
/// A topic may lose a message, for example during a partition. So the store is also read at this interval.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub fn router(chat: Chat) -> Router {
    Router::new().route("/rooms/{room}", get(enter)).with_state(chat)
}

async fn enter(State(chat): State<Chat>, Path(room): Path<String>, upgrade: WebSocketUpgrade) -> Response {
    if room.len() > ROOM_NAME_BYTES_MAX {
        return (StatusCode::BAD_REQUEST, format!("a room's name has at most {ROOM_NAME_BYTES_MAX} bytes"))
            .into_response();
    }
    upgrade.max_message_size(LINE_BYTES_MAX).on_upgrade(async move |mut socket| {
        if let Err(error) = talk(&chat, &room, &mut socket).await {
            let problem = serde_json::json!({ "error": error.to_string() });
            // The client may have gone.
            let _ = socket.send(Message::text(problem.to_string())).await;
        }
    })
}

/// Passes lines in both directions, until the client leaves or the node stops.
async fn talk(chat: &Chat, room: &str, socket: &mut WebSocket) -> Result<()> {
    let mut news = chat.news(room).subscribe().await?;
    let mut sent = 0;
    loop {
        let lines = chat.store.read(room, sent).await?;
        if !lines.is_empty() {
            sent += lines.len();
            for line in lines {
                socket.send(Message::text(line)).await?;
            }
            continue;
        }
        tokio::select! {
            item = news.next() => if item.is_none() {
                return Ok(());
            },
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            received = socket.recv() => match received.transpose()? {
                Some(Message::Text(json)) => {
                    chat.say(room, serde_json::from_str(&json)?).instrument(info_span!("request", room)).await?;
                }
                Some(Message::Close(_)) | None => return Ok(()),
                Some(_) => {}
            },
        }
    }
}
