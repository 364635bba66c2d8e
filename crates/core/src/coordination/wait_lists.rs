//! FIFO queues of blocked requests, one for each condition that requests can wait for.

use std::collections::{BTreeMap, BTreeSet};

use super::ask::{Ask, Change, LeaseName, Read, RequestId};
use super::coordinator::LinkId;
use crate::ids::Time;

/// The condition that the requests in one list wait for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WaitListName {
    /// A free lease.
    Lease(LeaseName),
    /// Free space in a queue.
    Space(String),
    /// A value in a queue.
    Value(String),
    /// An event that is set.
    Set(String),
    /// The value of a variable.
    Variable(String),
    /// The other parties of a barrier.
    Barrier(String),
    /// An event of a topic.
    Topic(String),
}

impl WaitListName {
    /// The list in which a request waits; `None` if it never waits.
    pub(super) fn of(ask: &Ask) -> Option<WaitListName> {
        match ask {
            Ask::Change(Change::Acquire { of, .. }) => Some(WaitListName::Lease(of.clone())),
            Ask::Change(Change::Put { queue, .. }) => Some(WaitListName::Space(queue.clone())),
            Ask::Change(Change::Get { queue }) => Some(WaitListName::Value(queue.clone())),
            Ask::Read(Read::WaitSet(name)) => Some(WaitListName::Set(name.clone())),
            Ask::Read(Read::Variable(name)) => Some(WaitListName::Variable(name.clone())),
            Ask::Read(Read::Events { topic, .. }) => Some(WaitListName::Topic(topic.clone())),
            Ask::Arrive { barrier, .. } => Some(WaitListName::Barrier(barrier.clone())),
            Ask::Change(_) | Ask::Read(_) => None,
        }
    }

    /// The wait list that this change may unblock.
    pub(super) fn unblocked_by(change: &Change) -> Option<WaitListName> {
        match change {
            Change::Release { of, .. } => Some(WaitListName::Lease(of.clone())),
            Change::Put { queue, .. } | Change::PutBack { queue, .. } => Some(WaitListName::Value(queue.clone())),
            Change::Get { queue } | Change::ClearQueue(queue) => Some(WaitListName::Space(queue.clone())),
            Change::SetEvent(name) => Some(WaitListName::Set(name.clone())),
            Change::SetVariable { name, .. } => Some(WaitListName::Variable(name.clone())),
            Change::Log { topic, .. } => Some(WaitListName::Topic(topic.clone())),
            Change::Acquire { .. }
            | Change::ClearEvent(_)
            | Change::DeleteVariable(_)
            | Change::SetMetadata { .. }
            | Change::DeleteMetadata(_) => None,
        }
    }
}

/// A waiting request.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) request: RequestId,
    pub(super) link: LinkId,
    pub(super) seen: u64,
    pub(super) ask: Ask,
    pub(super) list: WaitListName,
    /// The time when the wait ends; `None` for no limit.
    pub(super) deadline: Option<Time>,
}

/// A blocked request's arrival number.
pub(super) type Ticket = u64;

#[derive(Debug, Default)]
pub(super) struct WaitLists {
    /// The requests of each list. Only lists with requests are here.
    lists: BTreeMap<WaitListName, BTreeSet<Ticket>>,
    waiters: BTreeMap<Ticket, Waiter>,
    by_request: BTreeMap<RequestId, Ticket>,
    deadlines: BTreeSet<(Time, Ticket)>,
    last_ticket: Ticket,
}

impl WaitLists {
    pub(super) fn len(&self) -> usize {
        self.waiters.len()
    }

    pub(super) fn ticket_of(&self, request: RequestId) -> Option<Ticket> {
        self.by_request.get(&request).copied()
    }

    pub(super) fn is_empty(&self, list: &WaitListName) -> bool {
        !self.lists.contains_key(list)
    }

    pub(super) fn add(&mut self, waiter: Waiter) {
        self.last_ticket += 1;
        self.reinsert(self.last_ticket, waiter);
    }

    /// Reinserts a removed request at its original position.
    pub(super) fn reinsert(&mut self, ticket: Ticket, waiter: Waiter) {
        self.lists.entry(waiter.list.clone()).or_default().insert(ticket);
        self.by_request.insert(waiter.request, ticket);
        self.deadlines.extend(waiter.deadline.map(|deadline| (deadline, ticket)));
        self.waiters.insert(ticket, waiter);
    }

    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<Waiter> {
        let waiter = self.waiters.remove(&ticket)?;
        if let Some(list) = self.lists.get_mut(&waiter.list) {
            list.remove(&ticket);
            if list.is_empty() {
                self.lists.remove(&waiter.list);
            }
        }
        self.by_request.remove(&waiter.request);
        if let Some(deadline) = waiter.deadline {
            self.deadlines.remove(&(deadline, ticket));
        }
        Some(waiter)
    }

    /// The requests in a list, in order.
    pub(super) fn waiting(&self, list: &WaitListName) -> impl Iterator<Item = (Ticket, &Waiter)> {
        let tickets = self.lists.get(list).into_iter().flatten();
        tickets.filter_map(|ticket| Some((*ticket, self.waiters.get(ticket)?)))
    }

    /// The requests whose deadline has passed.
    pub(super) fn overdue(&self, now: Time) -> Vec<Ticket> {
        self.deadlines.range(..=(now, Ticket::MAX)).map(|(_, ticket)| *ticket).collect()
    }

    /// The waiting requests that came over this link.
    pub(super) fn tickets_of_link(&self, link: LinkId) -> Vec<Ticket> {
        self.waiters.iter().filter(|(_, waiter)| waiter.link == link).map(|(ticket, _)| *ticket).collect()
    }

    #[cfg(test)]
    pub(super) fn names(&self) -> impl Iterator<Item = &WaitListName> {
        self.lists.keys()
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        let listed: BTreeSet<Ticket> = self.lists.values().flatten().copied().collect();
        assert!(listed.iter().eq(self.waiters.keys()), "each waits in one list");
        assert!(self.lists.values().all(|list| !list.is_empty()), "an empty list is kept");
        for (ticket, waiter) in &self.waiters {
            assert_eq!(self.by_request.get(&waiter.request), Some(ticket), "{waiter:?}");
            assert!(waiter.deadline.is_none_or(|deadline| self.deadlines.contains(&(deadline, *ticket))), "{waiter:?}");
        }
        assert_eq!(self.by_request.len(), self.waiters.len(), "a request that waits twice");
        assert_eq!(self.deadlines.len(), self.waiters.values().filter(|waiter| waiter.deadline.is_some()).count());
    }
}
