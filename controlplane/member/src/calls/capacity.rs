//! The calls about capacity (docs/operate/capacity.md).
//!
//! | file | does |
//! |---|---|
//! | `summary.rs` | the capacity of the zone and of its projects |
//! | `space.rs` | the space that new replicas may use |
//! | `reservations.rs` | reservations and quotas |
//! | `quotas.rs` | what snapshots count for in quotas |
//! | `usage.rs` | what nodes report, and the peaks of projects |
//! | `whatif.rs` | losses, and the one that the zone must survive |
//! | `overcommit.rs` | what replicas have written, and what a zone refuses because of it |
//! | `networks.rs` | whether a change of networks is safe |
//! | `place.rs` | why replicas are where they are |
//! | `misplaced.rs` | replicas that share a host, or are outside their class |

pub(crate) mod misplaced;
pub(crate) mod networks;
pub(crate) mod overcommit;
pub(crate) mod place;
pub(crate) mod quotas;
pub(crate) mod reservations;
pub(crate) mod space;
pub(crate) mod summary;
pub(crate) mod usage;
pub(crate) mod whatif;
