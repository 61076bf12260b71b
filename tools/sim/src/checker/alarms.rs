//! Judges the alarms of nodes. `CommittedDiscarded` needs a restore or a salvage of its own chunk, whatever lines the run
//! allows. All others are judged as log lines.

use crate::world::World;
use ashlar_node_core::Alarm;
use ashlar_types::NodeId;

impl World {
    pub(crate) fn on_alarm(&mut self, id: NodeId, alarm: &Alarm) {
        match *alarm {
            Alarm::CommittedDiscarded { chunk, node } => {
                let text = format!("{id}: {alarm:?}");
                self.journal.remark(self.now, &text);
                self.tally.note("alarms about committed writes");
                if !self.snapshot.has_touched(chunk) && !self.salvages.chunks.contains(&chunk) {
                    self.checker.violated(self.now, "committed writes discarded", text);
                }
                return self.excuse_announced_loss(chunk, node);
            }
            Alarm::Repaired { .. } => self.tally.note("blocks repaired"),
            Alarm::RolledBack { .. } | Alarm::LacksCommitted { .. } => {
                self.tally.note("replicas found rolled back");
            }
            _ => {}
        }
        self.node_logs(id, alarm.line(), &format!("{alarm:?}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::tests::with_busy_zone;

    #[test]
    fn only_a_chunk_that_was_salvaged_or_restored_may_discard_committed_writes() {
        with_busy_zone(1, |world, _| {
            let node = NodeId(1);
            let chunks: Vec<_> = world.watch.configs().map(|config| config.chunk).collect();
            let alarm = |at: usize| Alarm::CommittedDiscarded { chunk: chunks[at], node };
            world.salvages.chunks.insert(chunks[0]);
            world.on_alarm(node, &alarm(0));
            assert_eq!(world.checker.violations, []);
            world.on_alarm(node, &alarm(1));
            assert_eq!(world.checker.violations.pop().unwrap().rule, "committed writes discarded");
            let disks = world.nodes[&node].stores.iter().map(|one| (one.id, one.snapshot()));
            world.put_back(node, disks.collect(), std::time::Duration::ZERO);
            world.on_alarm(node, &alarm(1));
        });
    }
}
