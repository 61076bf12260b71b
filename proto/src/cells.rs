//! Zones and their cells in the answers of the API.

use crate::v1::{ListZonesResponse, Volume, Zone};

fn zone_of<'a>(cell: &'a str, part_of: &'a str) -> &'a str {
    if part_of.is_empty() { cell } else { part_of }
}

impl Zone {
    /// The zone that it is, or is a cell of.
    #[must_use]
    pub fn zone(&self) -> &str {
        zone_of(&self.name, &self.part_of)
    }

    /// `zone a`, or `zone a, cell a2`.
    #[doc(hidden)]
    #[must_use]
    pub fn title(cell: &str, part_of: &str) -> String {
        if part_of.is_empty() {
            format!("zone {cell}")
        } else {
            format!("zone {part_of}, cell {cell}")
        }
    }
}

impl Volume {
    /// Its zone. The name in its id is that of its cell.
    #[must_use]
    pub fn zone(&self) -> &str {
        zone_of(self.id.split('-').nth(1).unwrap_or_default(), &self.part_of)
    }
}

impl ListZonesResponse {
    /// With every cell in `zones`, behind the first of its zone.
    #[must_use]
    pub fn with_cells(mut self) -> Self {
        self.zones.append(&mut self.cells);
        self.zones.sort_by(|one, other| one.zone().cmp(other.zone()));
        self
    }

    /// The cells of a zone. For any other name, that name alone.
    #[must_use]
    pub fn cells_of(&self, zone: &str) -> Vec<String> {
        let others = self
            .zones
            .iter()
            .chain(&self.cells)
            .filter(|one| one.part_of == zone && one.name != zone && !zone.is_empty());
        [zone.to_owned()].into_iter().chain(others.map(|one| one.name.clone())).collect()
    }
}
