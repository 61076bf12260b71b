//! Released names, as adapters to today's. Each is re-exported at its released path.

use crate::frame::FrameQueue;
use crate::reason::{ApiError, ErrorReason};
use std::io::IoSlice;
use tonic::Code;

pub use crate::reason::ErrorReason as AddedReason;
pub use crate::token::{TokenSigner as Signs, TokenVerifier as Verifies};

/// The released names of [`crate::connector`].
pub mod reach {
    pub use crate::connector::{Connector as Reach, TcpConnector as Tcp};
}

/// The released names of [`crate::deadline`].
pub mod within {
    pub use crate::deadline::{BoundedChannel, DEADLINE_HEADER, DefaultDeadline as Within};
}

macro_rules! released_reasons {
    ($($case:ident)*) => {
        /// The reasons of the first release. Programs match it exhaustively, so only [`ErrorReason`] grows.
        /// [`Self::NotBuilt`] stands in for newer reasons that have no close one here.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Reason {
            $(#[doc = concat!("See [`ErrorReason::", stringify!($case), "`].")] $case,)*
        }

        impl Reason {
            /// All of them.
            pub const ALL: &'static [Self] = &[$(Self::$case),*];

            pub(crate) const fn exact(self) -> ErrorReason {
                match self { $(Self::$case => ErrorReason::$case),* }
            }
        }
    };
}

released_reasons! {
    InsufficientVolumeCapacity VolumeInUse IncorrectState Fenced VolumeNotFound UnknownZone VolumeNameAmbiguous
    ZoneUnreachable ZoneShedding IdempotentParameterMismatch VolumeExists VolumeLimitExceeded InvalidParameter
    UnsupportedSize RevisionCompacted AdoptionPending DeadlineExceeded NotLeader NoQuorum Throttled MemberNotFound
    MemberRemoved MemberRanBefore MemberExists MemberLimitExceeded QuorumAtRisk MemberChangePending ShuttingDown
    UnsupportedVersion InvalidRegistration NodeIdTaken StoreRevoked NothingToSalvage NodeNotFenced NodeLives
    NoSalvageCandidate NodeNotFound CopiesAtRisk NoNewHome SessionReplaced StorageFailed NotBuilt
}

impl Reason {
    pub(crate) fn closest_to(exact: ErrorReason) -> Self {
        match exact {
            ErrorReason::RescuePending => Self::MemberChangePending,
            ErrorReason::NodeHoldsCopies => Self::CopiesAtRisk,
            ErrorReason::VolumeRestoring => Self::IncorrectState,
            // Not by gRPC code: a caller would take any missing thing for its deleted volume.
            _ => Self::from_text(exact.text()).unwrap_or(Self::NotBuilt),
        }
    }

    /// The reason with this stable text.
    #[must_use]
    pub fn from_text(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|reason| reason.text() == text)
    }

    /// See [`ErrorReason::text`].
    #[must_use]
    pub const fn text(self) -> &'static str {
        self.exact().text()
    }

    /// See [`ErrorReason::code`].
    #[must_use]
    pub const fn code(self) -> Code {
        self.exact().code()
    }

    /// See [`ErrorReason::aws_code`].
    #[must_use]
    pub const fn aws_code(self) -> &'static str {
        self.exact().aws_code()
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn refuses_node_for_good(self) -> bool {
        self.is_permanent_node_refusal()
    }
}

#[doc(hidden)]
impl ApiError {
    #[must_use]
    pub fn added_reason(&self) -> Option<ErrorReason> {
        self.exact_reason().filter(|exact| *exact != self.reason.exact())
    }

    #[must_use]
    pub fn reason_text(&self) -> &'static str {
        self.exact_reason().unwrap_or(self.reason.exact()).text()
    }
}

#[doc(hidden)]
impl FrameQueue {
    pub fn append(&mut self, other: &mut Self) {
        while !other.is_empty() {
            let mut front = [IoSlice::new(&[])];
            other.io_slices(&mut front);
            self.push_head(|heads| heads.extend_from_slice(&front[0]));
            other.advance(front[0].len());
        }
    }
}
