//! The systems that `bench actors` compares.

use std::fmt;

use clap::ValueEnum;

use crate::report::STARLING;

/// A system, in the order of the tables' columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum System {
    /// Starling's inline actors, topics and entities.
    #[value(hide = true)]
    Starling,
    /// Starling's ordinary actors.
    #[value(hide = true)]
    StarlingOrdinary,
    /// Plain actix, within one process.
    Actix,
    /// kameo, within one process.
    Kameo,
    /// kameo between two processes. Its build includes libp2p.
    KameoRemote,
    /// ractor, within one process.
    Ractor,
    /// ractor_cluster, between two processes.
    RactorCluster,
    /// tokio's broadcast channel, for the topic.
    Tokio,
    /// The installed etcd, for durable changes.
    Etcd,
}

impl System {
    /// The system's name in the output and on the command line.
    pub(super) fn name(self) -> &'static str {
        match self {
            System::Starling => STARLING,
            System::StarlingOrdinary => "starling-ordinary",
            System::Actix => "actix",
            System::Kameo => "kameo",
            System::KameoRemote => "kameo-remote",
            System::Ractor => "ractor",
            System::RactorCluster => "ractor-cluster",
            System::Tokio => "tokio",
            System::Etcd => "etcd",
        }
    }

    pub(super) fn is_starling(self) -> bool {
        matches!(self, System::Starling | System::StarlingOrdinary)
    }
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
