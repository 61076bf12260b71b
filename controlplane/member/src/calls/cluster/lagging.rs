//! Holders of certificates that lag behind.
//!
//! Several folders may have one name, or even one key, as the copies of a Kubernetes secret do. A zone cannot tell them
//! apart. So no good report of a name cancels a bad one: that ends only when nobody repeats it.

use ashlar_proto::v1;
use ashlar_types::Time;
use std::collections::BTreeMap;
use std::time::Duration;

/// Three turns of an attach daemon.
const KEPT_FOR: Duration = Duration::from_secs(30);
const NAMES_MAX: usize = 8_192;

/// The last bad report of each name, and when it came.
#[derive(Debug, Default)]
pub(super) struct LaggingHolders(BTreeMap<String, (Time, v1::CertificateHolder)>);

impl LaggingHolders {
    pub(super) fn note(&mut self, now: Time, holder: &v1::CertificateHolder) {
        self.0.remove(&holder.name);
        if self.0.len() >= NAMES_MAX {
            self.0.retain(|_, (at, _)| now.since(*at) < KEPT_FOR);
        }
        if self.0.len() < NAMES_MAX {
            self.0.insert(holder.name.clone(), (now, holder.clone()));
        }
    }

    pub(super) fn recent(&self, now: Time) -> impl Iterator<Item = v1::CertificateHolder> {
        self.0.values().filter_map(move |(at, one)| {
            let ago = Some(now.since(*at)).filter(|ago| *ago < KEPT_FOR)?;
            let heard_millis_ago = u64::try_from(ago.as_millis()).ok()?;
            Some(v1::CertificateHolder { heard_millis_ago, ..one.clone() })
        })
    }
}
