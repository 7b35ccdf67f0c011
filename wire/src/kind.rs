//! Message kinds: their codes on the wire and their names in logs and metrics.
//!
//! To add a kind, add its struct and its [`Message`] variant to `message.rs`, and append a row to
//! the table here. The code of a kind never changes and is never reused.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::{Decode, Encode, error};

use crate::Message;

/// Generates [`Kind`], and the methods of [`Message`] that depend on it, from a table.
macro_rules! kinds {
    ($($code:literal $kind:ident $label:literal $subsystem:ident $role:ident)+) => {
        /// The kind of message that a datagram carries.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Kind {
            $(#[doc = concat!("[`Message::", stringify!($kind), "`], code ", $code, ".")]
            $kind = $code,)+
        }

        impl Kind {
            /// Every kind, ordered by code.
            pub const ALL: [Self; [$($code),+].len()] = [$(Self::$kind),+];

            /// Returns the name used in logs and metric labels.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$kind => $label,)+ }
            }

            /// Returns whether this kind belongs to the membership protocol.
            #[must_use]
            pub const fn is_gossip(self) -> bool {
                match self { $(Self::$kind => matches!(Subsystem::$subsystem, Subsystem::Membership),)+ }
            }

            /// Returns whether this kind belongs to the lock service.
            #[must_use]
            pub const fn is_lock(self) -> bool {
                match self { $(Self::$kind => matches!(Subsystem::$subsystem, Subsystem::Locks),)+ }
            }

            /// Returns whether a live receiver replies to this kind immediately.
            #[must_use]
            pub const fn is_request(self) -> bool {
                match self { $(Self::$kind => matches!(Role::$role, Role::Request),)+ }
            }

            /// Returns whether this kind is the reply to a request.
            #[must_use]
            pub const fn is_reply(self) -> bool {
                match self { $(Self::$kind => matches!(Role::$role, Role::Reply),)+ }
            }

            /// Returns the kind with this wire code, if there is one.
            pub(crate) const fn from_code(code: u8) -> Option<Self> {
                match code {
                    $($code => Some(Self::$kind),)+
                    _ => None,
                }
            }
        }

        impl Message {
            /// The kind of this message.
            #[must_use]
            pub const fn kind(&self) -> Kind {
                match self { $(Self::$kind(_) => Kind::$kind,)+ }
            }

            pub(crate) fn encode_body<E: Encoder>(
                &self,
                encoder: &mut E,
            ) -> Result<(), error::EncodeError> {
                match self { $(Self::$kind(body) => body.encode(encoder),)+ }
            }

            /// Decodes the body of a message of the given kind.
            pub(crate) fn decode_body<D: Decoder<Context = ()>>(
                kind: Kind,
                decoder: &mut D,
            ) -> Result<Self, error::DecodeError> {
                match kind {
                    $(Kind::$kind => Decode::decode(decoder).map(Self::$kind),)+
                }
            }
        }
    };
}

/// The subsystem that handles a message.
enum Subsystem {
    Membership,
    Election,
    Locks,
}

/// The role of a message in a request-reply exchange.
enum Role {
    /// A live receiver replies immediately.
    Request,
    Reply,
    /// There is no reply, or it may come later or as a different message.
    OneWay,
}

kinds! {
     1  Ping             "ping"              Membership Request
     2  Ack              "ack"               Membership Reply
     3  PingReq          "ping_req"          Membership OneWay
     4  Nack             "nack"              Membership OneWay
     5  RelayedAck       "relayed_ack"       Membership OneWay
     6  Gossip           "gossip"            Membership OneWay
     7  Pull             "pull"              Membership OneWay
     8  PreVote          "pre_vote"          Election   Request
     9  PreVoteReply     "pre_vote_reply"    Election   Reply
     10 VoteRequest      "vote_request"      Election   Request
     11 VoteReply        "vote_reply"        Election   Reply
     12 Heartbeat        "heartbeat"         Election   Request
     13 HeartbeatReply   "heartbeat_reply"   Election   Reply
     14 Release          "release"           Election   OneWay
     15 VoterSetRequest  "voter_set_request" Election   Request
     16 VoterSetReply    "voter_set_reply"   Election   Reply
     17 ForwardedTrigger "step_down"         Election   OneWay
     18 Conflict         "conflict"          Membership OneWay
     19 Reachability     "reachability"      Election   OneWay
     20 TransferRequest  "transfer_request"  Election   Request
     21 TransferReply    "transfer_reply"    Election   Reply
     22 TimeoutNow       "timeout_now"       Election   OneWay
     23 LockProbe        "lock_claim"        Locks      OneWay
     // Code 24 is reserved.
     25 LockRequest      "lock_request"      Locks      OneWay
     26 LockResponse     "lock_response"     Locks      OneWay
     27 TableSync        "table_sync"        Locks      OneWay
     28 Bulletin         "bulletin"          Membership OneWay
     29 JobRequest       "job_request"       Locks      OneWay
     30 ServiceRequest   "service_request"   Locks      OneWay
     31 MemberLabels     "member_labels"     Membership OneWay
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_round_trip() {
        for kind in Kind::ALL {
            assert_eq!(Kind::from_code(kind as u8), Some(kind));
        }
        let valid_codes = (0..=u8::MAX).filter(|&code| Kind::from_code(code).is_some()).count();
        assert_eq!(valid_codes, Kind::ALL.len());
    }

    #[test]
    fn each_reply_follows_its_request() {
        assert!(!Kind::Ping.is_reply());
        for pair in Kind::ALL.windows(2) {
            assert_eq!(pair[0].is_request(), pair[1].is_reply(), "{pair:?}");
        }
    }
}
