//! The parameters of a storage class, which are also the options of a Docker volume.

use ashlar_proto::v1;
use ashlar_types::limit::ANY_CLASS;
use ashlar_types::regional::CELL;
use tonic::Status;

use crate::local::file_system;

/// Also a key of a volume's context.
pub(crate) const MIGRATABLE: &str = "migratable";
/// Likewise.
pub(crate) const LOCALITY: &str = "locality";

pub(crate) type SizeParser = fn(&str) -> Result<u64, String>;

#[derive(Debug, Default)]
pub(crate) struct VolumeParameters {
    pub(crate) copies: Option<u32>,
    /// Of drives; empty: any.
    pub(crate) class: String,
    pub(crate) limits: v1::VolumeLimits,
    pub(crate) encrypted: bool,
    /// As a clone of a volume, it shares the data of that.
    pub(crate) linked: bool,
    /// It may be restored from a repository that takes no writes.
    pub(crate) unpinned: bool,
    /// As a raw block volume, it may move between nodes while it is in use.
    pub(crate) migratable: bool,
    pub(crate) locality: Option<ashlar_client::Locality>,
    /// The regional cell counts as a zone.
    pub(crate) zone: Option<String>,
}

impl VolumeParameters {
    pub(crate) fn parse<'a>(
        given: impl IntoIterator<Item = (&'a String, &'a String)>,
        size: SizeParser,
    ) -> Result<Self, Status> {
        let (mut parsed, mut regional) = (Self::default(), false);
        for (key, value) in given {
            let wrong = |why: &str| Status::invalid_argument(format!("parameter {key}: {why}"));
            let flag = || value.parse::<bool>().map_err(|_| wrong("use true or false"));
            match key.as_str() {
                "copies" => {
                    let copies = value.parse().ok().filter(|copies| (1..=5).contains(copies));
                    parsed.copies = Some(copies.ok_or_else(|| wrong("use 1 to 5"))?);
                }
                "iops" => parsed.limits.iops = value.parse().map_err(|_| wrong("use a number"))?,
                "bandwidth" => {
                    parsed.limits.bytes_per_second = size(value).map_err(|why| wrong(&why))?;
                }
                "class" if value == ANY_CLASS => {}
                "class" => parsed.class.clone_from(value),
                "encrypted" => parsed.encrypted = flag()?,
                "linked" => parsed.linked = flag()?,
                "unpinned" => parsed.unpinned = flag()?,
                MIGRATABLE => parsed.migratable = flag()?,
                LOCALITY => parsed.locality = Some(value.parse().map_err(wrong)?),
                // The provisioner also puts it into the volume's capability.
                _ if key.eq_ignore_ascii_case("fstype") => file_system(value).map(drop)?,
                "regional" => regional = flag()?,
                "zone" => parsed.zone = Some(value.clone()),
                _ if is_of_kubernetes(key) => {}
                _ => {
                    return Err(wrong(
                        "unknown; there are copies, class, iops, bandwidth, encrypted, unpinned, regional and zone, for CSI \
                         linked, migratable, locality and csi.storage.k8s.io/fstype, and for Docker size, fs and from",
                    ));
                }
            }
        }
        if regional && parsed.zone.replace(CELL.to_owned()).is_some() {
            return Err(Status::invalid_argument("a regional volume has no parameter zone"));
        }
        Ok(parsed)
    }

    /// Whether an existing volume could have been created with these.
    pub(crate) fn fit(&self, volume: &v1::Volume) -> bool {
        self.copies.is_none_or(|copies| copies == volume.copies_wanted)
            && (self.class.is_empty() || self.class == volume.drive_class)
            && self.limits == volume.limits.unwrap_or_default()
            && self.encrypted != volume.encryption_key.is_empty()
    }
}

/// The sidecars may add such keys.
pub(crate) fn is_of_kubernetes(key: &str) -> bool {
    key.starts_with("csi.storage.k8s.io/")
}
