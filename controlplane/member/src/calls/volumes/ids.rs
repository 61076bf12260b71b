//! Draws the ids of new volumes.

use crate::time::Now;
use crate::zone::Zone;
use ashlar_env::rng::Rng;
use ashlar_types::VolumeId;

/// The random stream from which volume ids are drawn.
#[derive(Debug)]
pub(crate) struct VolumeIds(Box<dyn Rng>);

impl VolumeIds {
    pub(crate) const fn new(rng: Box<dyn Rng>) -> Self {
        Self(rng)
    }

    /// A version 7 UUID, so that ids sort by creation. It uses the command's timestamp, to which the zone's clock then
    /// advances.
    pub(super) fn draw_volume_id(&mut self, zone: &Zone, now: Now) -> VolumeId {
        const VERSION: u128 = 0x7 << 76;
        const VARIANT: u128 = 0x2 << 62;
        const FIXED: u128 = 0xf << 76 | 0x3 << 62;
        let random = self.0.next_u128() >> 48;
        let time = u128::from(zone.command_millis(now)) << 80;
        VolumeId { zone: zone.options.zone, uuid: (time | random) & !FIXED | VERSION | VARIANT }
    }
}
