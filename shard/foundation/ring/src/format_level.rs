//! Format levels: the versions of the data that nodes store and exchange.

/// A format level at which this release serves. Only the replay rules of the state machines know the earlier ones.
///
/// A node writes the formats of a level only after the whole cluster has reached that level. Until then, any node can be
/// downgraded to the previous release.
///
/// Stored data and messages carry the level as a plain [`number`](Self::number), because the level of another release may
/// have no variant here. [`PendingChanges::supports`](crate::PendingChanges::supports) tests the cluster's level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u32)]
pub enum FormatLevel {
    /// The formats of release 0.6.0.
    Release0_6 = 14,
    /// The formats of release 0.7.0.
    ///
    /// - Catalog: the command that raises the level has an encoding at which earlier releases stop.
    /// - Accounts: a user has an old password and a list of ended console sessions, and a session's token has a nonce.
    /// - Peers: nodes speak only version 2 of the protocol.
    Release0_7 = 15,
}

impl FormatLevel {
    /// The lowest level at which this release serves.
    pub const FLOOR: FormatLevel = FormatLevel::Release0_6;
    /// The highest level that this release supports.
    pub const LATEST: FormatLevel = FormatLevel::Release0_7;

    /// The number that represents the level on disk and on the wire.
    pub const fn number(self) -> u32 {
        self as u32
    }

    /// The release that has introduced the level.
    pub const fn release(self) -> &'static str {
        match self {
            FormatLevel::Release0_6 => "0.6.0",
            FormatLevel::Release0_7 => "0.7.0",
        }
    }
}
