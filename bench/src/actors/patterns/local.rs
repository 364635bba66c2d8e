//! The patterns within one process.
//!
//! Every actor has a [`State`], whose methods are its handlers. An answer shows which actor has handled which request, and
//! after each round the actors must have handled exactly the messages that the pattern has sent.

use std::hint::black_box;
use std::ops::Range;
use std::sync::OnceLock;

use anyhow::ensure;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};

use super::rounds::{self, Arrivals, Call};
use super::{CONCURRENT_SETUP_CALLS, actor_name, leak, or_exit};

/// The number of times that a token is passed on.
const TOKEN_HOPS: usize = 200;
/// The number of tells before each ask of [`Pattern::FanIn`].
const FAN_IN_TELLS: usize = 256;

/// The numbers of the actors of [`Pattern::Chat`].
const ROOMS: Range<usize> = 0..1_000;
const USERS: Range<usize> = ROOMS.end..ROOMS.end + 2_000;
const HISTORIES: Range<usize> = USERS.end..USERS.end + 16;
pub(crate) const CHAT_ACTORS: usize = HISTORIES.end;
const MEMBERS_PER_ROOM: usize = 8;
const CHAT_TEXT: &str = "Has anybody seen the starlings over the harbour this evening? There are thousands.";

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) pattern: Pattern,
    pub(crate) callers: usize,
    pub(crate) actors: usize,
}

/// What one call does.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Pattern {
    /// Asks one of the actors.
    Ask,
    /// Finds one of the actors by its name, and asks it.
    Keyed,
    /// Asks the first actor, which asks the second, and so on.
    Chain,
    /// Asks all actors at once, each of which computes for this number of steps.
    FanOut { steps: u32 },
    /// Tells the first actor many messages, and then asks it.
    FanIn,
    /// Sends a token, which each actor passes to the next, and waits until it has made all its hops.
    Ring,
    /// Finds a room by its name, says a line, and waits until all members of the room have the line.
    Chat,
}

impl Pattern {
    /// True if the actors mostly call each other. A system that binds actors to threads then gets all of them on one
    /// thread, where it is fastest.
    pub(crate) fn prefers_one_thread(self) -> bool {
        matches!(self, Pattern::Chain | Pattern::Ring)
    }
}

/// An actor library.
pub(crate) trait Library: Send + Sync + 'static {
    type Address: Address;

    /// Finds the actor of this name, or else starts one with this state.
    fn find_or_start(
        &self,
        name: &str,
        state: State<Self::Address>,
    ) -> impl Future<Output = anyhow::Result<Self::Address>> + Send;
}

/// The address of an actor. Each method leads to one handler of [`State`].
pub(crate) trait Address: Send + Sync + Sized + 'static {
    /// Calls [`State::answer`].
    fn ask(&self, request: Request) -> impl Future<Output = anyhow::Result<u64>> + Send;
    /// Calls [`State::answer_async`].
    fn ask_async(&self, request: AsyncRequest) -> impl Future<Output = anyhow::Result<u64>> + Send;
    /// Calls [`State::receive`], without waiting for it.
    fn tell(&self, notice: Notice) -> impl Future<Output = anyhow::Result<()>> + Send;
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Computes for this number of steps. The answer is `value` plus the actor's number.
    Add { value: u64, steps: u32 },
    /// The answer is the number of other messages that the actor has handled.
    CountHandled,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AsyncRequest {
    /// Passes this value along the chain. The answer is that of the last actor to [`Request::Add`].
    Relay(u64),
    /// Stores a line, and tells it to the room's members. The answer is that of the room's history.
    Say(Line),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Notice {
    Increment,
    Token { caller: usize, hops_left: usize },
    Line(Line),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Line {
    caller: usize,
    number: u64,
    text: String,
}

/// What all actors and callers of a pattern share.
struct Directory<A> {
    /// The actors by their numbers. It is set before the first message is sent.
    actors: OnceLock<Vec<A>>,
    /// One for each caller.
    arrivals: Vec<Arrivals>,
}

impl<A> Directory<A> {
    fn actors(&self) -> &[A] {
        self.actors.get().map_or_default(Vec::as_slice)
    }
}

/// The state of an actor.
pub(crate) struct State<A: 'static> {
    number: usize,
    handled: u64,
    directory: &'static Directory<A>,
}

impl<A: Address> State<A> {
    fn new(number: usize, directory: &'static Directory<A>) -> State<A> {
        State { number, handled: 0, directory }
    }

    pub(crate) fn answer(&mut self, request: Request) -> u64 {
        match request {
            Request::Add { value, steps } => {
                self.handled += 1;
                black_box(compute(value, steps));
                value + self.number as u64
            }
            Request::CountHandled => self.handled,
        }
    }

    pub(crate) fn answer_async(&mut self, request: AsyncRequest) -> impl Future<Output = u64> + Send + use<A> {
        self.handled += 1;
        let (actors, number) = (self.directory.actors(), self.number);
        async move {
            or_exit(match request {
                AsyncRequest::Relay(value) if number + 2 == actors.len() => actors[number + 1].ask(add(value)).await,
                AsyncRequest::Relay(_) => actors[number + 1].ask_async(request).await,
                AsyncRequest::Say(line) => say(actors, number, line).await,
            })
        }
    }

    /// Returns a notice that the handler must tell another actor.
    pub(crate) fn receive(&mut self, notice: Notice) -> Option<(&'static A, Notice)> {
        self.handled += 1;
        match notice {
            Notice::Increment => None,
            Notice::Token { caller, hops_left: 1 } | Notice::Line(Line { caller, .. }) => {
                self.directory.arrivals[caller].record();
                None
            }
            Notice::Token { caller, hops_left } => {
                let actors = self.directory.actors();
                let next = actors.get(self.number + 1).unwrap_or(&actors[0]);
                Some((next, Notice::Token { caller, hops_left: hops_left - 1 }))
            }
        }
    }
}

fn add(value: u64) -> Request {
    Request::Add { value, steps: 0 }
}

/// Keeps a core busy. Each step depends on the one before, and takes one or two nanoseconds.
fn compute(seed: u64, steps: u32) -> u64 {
    (0..steps).fold(seed, |value, _| (value ^ (value >> 29)).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn history_of(room: usize) -> usize {
    HISTORIES.start + room % HISTORIES.len()
}

/// The handler of a room.
async fn say<A: Address>(actors: &[A], room: usize, line: Line) -> anyhow::Result<u64> {
    // This suspends the handler once, as a query to a database would.
    tokio::task::yield_now().await;
    let answer = actors[history_of(room)].ask(add(line.number)).await?;
    for seat in 0..MEMBERS_PER_ROOM {
        let member = USERS.start + (room * MEMBERS_PER_ROOM + seat) % USERS.len();
        actors[member].tell(Notice::Line(line.clone())).await?;
    }
    Ok(answer)
}

fn check_answer(answer: u64, call: Call, actor: usize) -> anyhow::Result<()> {
    let expected = call.number + actor as u64;
    ensure!(answer == expected, "the answer is {answer} instead of {expected}");
    Ok(())
}

/// Starts the actors, and answers requests for rounds.
pub(crate) async fn serve<L: Library>(library: L, load: Load) -> anyhow::Result<()> {
    let running = leak(Running::start(library, load).await?);
    // The numbers of operations that a call counts as, and of messages that actors handle for it.
    match load.pattern {
        Pattern::Ask => running.serve(1, 1, |call| running.ask(call)).await,
        Pattern::Keyed => running.serve(1, 1, |call| running.find_and_ask(call)).await,
        Pattern::Chain => running.serve(1, load.actors, |call| running.ask_chain(call)).await,
        Pattern::FanOut { steps } => {
            running.serve(load.actors, load.actors, move |call| running.ask_all(call, steps)).await
        }
        Pattern::FanIn => running.serve(FAN_IN_TELLS + 1, FAN_IN_TELLS + 1, |call| running.tell_many(call)).await,
        Pattern::Ring => running.serve(TOKEN_HOPS, TOKEN_HOPS, |call| running.pass_token(call)).await,
        Pattern::Chat => running.serve(1, 2 + MEMBERS_PER_ROOM, |call| running.say_line(call)).await,
    }
}

/// The running actors of a pattern, and the calls to them.
struct Running<L: Library> {
    library: L,
    names: Vec<String>,
    directory: &'static Directory<L::Address>,
}

impl<L: Library> Running<L> {
    async fn start(library: L, load: Load) -> anyhow::Result<Running<L>> {
        let arrivals = (0..load.callers).map(|_| Arrivals::default()).collect();
        let directory = leak(Directory { actors: OnceLock::new(), arrivals });
        let running = Running { library, names: (0..load.actors).map(actor_name).collect(), directory };
        let starts = stream::iter(0..load.actors).map(|number| running.find_or_start(number));
        let actors = starts.buffered(CONCURRENT_SETUP_CALLS).try_collect().await?;
        directory.actors.get_or_init(|| actors);
        Ok(running)
    }

    async fn serve<F: Future<Output = anyhow::Result<()>> + Send>(
        &self,
        operations_per_call: usize,
        messages_per_call: usize,
        call: impl Fn(Call) -> F + Copy + Send + 'static,
    ) -> anyhow::Result<()> {
        let check = async |calls| self.check_handled(calls * messages_per_call as u64).await;
        rounds::serve(self.directory.arrivals.len(), operations_per_call, call, check).await
    }

    async fn check_handled(&self, expected: u64) -> anyhow::Result<()> {
        let asks = stream::iter(self.directory.actors()).map(|actor| actor.ask(Request::CountHandled));
        let counts: Vec<u64> = asks.buffer_unordered(CONCURRENT_SETUP_CALLS).try_collect().await?;
        let handled: u64 = counts.iter().sum();
        ensure!(handled == expected, "the actors have handled {handled} messages instead of {expected}");
        Ok(())
    }

    fn find_or_start(&self, number: usize) -> impl Future<Output = anyhow::Result<L::Address>> + Send {
        self.library.find_or_start(&self.names[number], State::new(number, self.directory))
    }

    async fn ask(&self, call: Call) -> anyhow::Result<()> {
        let number = call.pick(self.names.len());
        check_answer(self.directory.actors()[number].ask(add(call.number)).await?, call, number)
    }

    async fn find_and_ask(&self, call: Call) -> anyhow::Result<()> {
        let number = call.pick(self.names.len());
        let actor = self.find_or_start(number).await?;
        check_answer(actor.ask(add(call.number)).await?, call, number)
    }

    async fn ask_chain(&self, call: Call) -> anyhow::Result<()> {
        let actors = self.directory.actors();
        check_answer(actors[0].ask_async(AsyncRequest::Relay(call.number)).await?, call, actors.len() - 1)
    }

    async fn ask_all(&self, call: Call, steps: u32) -> anyhow::Result<()> {
        let asks = self.directory.actors().iter().map(|actor| actor.ask(Request::Add { value: call.number, steps }));
        for (number, answer) in try_join_all(asks).await?.into_iter().enumerate() {
            check_answer(answer, call, number)?;
        }
        Ok(())
    }

    async fn tell_many(&self, call: Call) -> anyhow::Result<()> {
        let actor = &self.directory.actors()[0];
        for _ in 0..FAN_IN_TELLS {
            actor.tell(Notice::Increment).await?;
        }
        check_answer(actor.ask(add(call.number)).await?, call, 0)
    }

    async fn pass_token(&self, call: Call) -> anyhow::Result<()> {
        let first = &self.directory.actors()[call.pick(self.names.len())];
        let token = Notice::Token { caller: call.caller, hops_left: TOKEN_HOPS };
        self.directory.arrivals[call.caller].wait_for(1, first.tell(token)).await
    }

    async fn say_line(&self, call: Call) -> anyhow::Result<()> {
        let send = async {
            let number = call.pick(ROOMS.end);
            let room = self.find_or_start(number).await?;
            let line = Line { caller: call.caller, number: call.number, text: CHAT_TEXT.to_owned() };
            check_answer(room.ask_async(AsyncRequest::Say(line)).await?, call, history_of(number))
        };
        self.directory.arrivals[call.caller].wait_for(MEMBERS_PER_ROOM, send).await
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    /// A faulty library: it loses every tell, and every actor believes that it is the first.
    struct Faulty;

    impl Library for Faulty {
        type Address = Mutex<FaultyActor>;

        async fn find_or_start(&self, _: &str, state: State<Self::Address>) -> anyhow::Result<Self::Address> {
            Ok(Mutex::new(FaultyActor(State { number: 0, ..state })))
        }
    }

    struct FaultyActor(State<Mutex<FaultyActor>>);

    impl Address for Mutex<FaultyActor> {
        async fn ask(&self, request: Request) -> anyhow::Result<u64> {
            Ok(self.lock().0.answer(request))
        }

        async fn ask_async(&self, _: AsyncRequest) -> anyhow::Result<u64> {
            anyhow::bail!("the request is lost")
        }

        async fn tell(&self, _: Notice) -> anyhow::Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn lost_tells_and_answers_of_the_wrong_actor_are_errors() {
        let running = Running::start(Faulty, Load { pattern: Pattern::FanIn, callers: 1, actors: 2 }).await.unwrap();
        let call = Call { caller: 0, number: 7 };

        running.tell_many(call).await.unwrap();
        let error = running.check_handled(FAN_IN_TELLS as u64 + 1).await.unwrap_err();
        assert_eq!(error.to_string(), "the actors have handled 1 messages instead of 257");

        let error = running.ask_all(call, 0).await.unwrap_err();
        assert_eq!(error.to_string(), "the answer is 7 instead of 8");
    }
}
