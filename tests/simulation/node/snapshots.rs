//! Snapshot I/O, as `node::shell::runtime::snapshot_transfer` does it: writing to the local disk, sending to another node, and receiving from one.

use std::sync::Arc;

use pontoon::consensus::{Message, SnapshotPoint, snapshot_point};
use pontoon::node::machine::FrozenMachine;
use pontoon::node::shell::data_dir::{ReceiveError, Receiver};
use pontoon::topology::{NodeName, ReplicaId, ShardId};

use super::{Happening, is_power_cut};
use crate::streams::Host;
use crate::tiering::stores::Caller;
use crate::world::{Due, World};

/// A snapshot on its way to another node.
pub struct Transfer {
    pub number: u64,
    from: usize,
    from_life: u64,
    shard: ShardId,
    footprint: Option<u64>,
    message: Message,
    pieces: Vec<Vec<u8>>,
    /// Whether the sender could read all its keys.
    is_complete: bool,
    /// Set once the receiver's engine has accepted it, and half of the pieces are written.
    writer: Option<Receiver>,
}

impl Transfer {
    fn point(&self) -> SnapshotPoint {
        snapshot_point(&self.message).expect("a snapshot's message")
    }

    fn receiver(&self) -> ReplicaId {
        ReplicaId(self.message.to)
    }

    fn outcome(&self, arrived: bool) -> Happening {
        Happening::StateSent { shard: self.shard, from: ReplicaId(self.message.from), to: self.receiver(), arrived }
    }
}

impl World {
    pub(super) fn write_snapshot(
        &mut self,
        node: usize,
        (shard, id): (ShardId, ReplicaId),
        point: SnapshotPoint,
        state: FrozenMachine,
    ) {
        let running = self.running(node);
        let written = running.home.snapshots().write(shard, id, &point, state.pieces());
        let removed = written.map(|(bytes, replaced)| {
            running.engines().post(shard, move |it| it.engine.snapshot_written(shard, &point, bytes));
            replaced.remove()
        });
        match removed {
            Ok(Err(error)) | Err(error) if is_power_cut(&error.to_string()) => self.died(node, &error.to_string()),
            // A replaced snapshot that remains is removed with the next one.
            Ok(_) => {}
            Err(_) => running.engines().post(shard, move |it| it.engine.snapshot_failed(shard)),
        }
    }

    pub(super) fn send_snapshot(
        &mut self,
        node: usize,
        to: &NodeName,
        shard: ShardId,
        message: Message,
        state: FrozenMachine,
        footprint: Option<u64>,
    ) {
        self.invariants.states_sent += 1;
        let receiver = self.catalog.nodes.keys().position(|name| name == to).expect("a node");
        let (number, from_life) = (self.invariants.states_sent, self.members[node].life);
        let FrozenMachine::Data(frozen) = &state else { unreachable!("the catalog has no replica here") };
        let frozen = frozen.is_on_disk().then(|| frozen.clone());
        let pieces: Vec<Vec<u8>> = Caller::Job.runs(|| state.pieces().collect());
        let is_complete = frozen.is_none_or(|frozen| frozen.check_reads().is_ok());
        if is_complete {
            self.invariants.state_leaves(shard, &message, &pieces);
        }
        self.tell(|| format!("node {node} sends its state of shard {shard} to node {receiver}"));
        let transfer =
            Transfer { number, from: node, from_life, shard, footprint, message, pieces, is_complete, writer: None };
        let delay = self.delay() + self.delay();
        if self.blocks.contains_key(&(Host::Node(node), Host::Node(receiver))) || self.random.per_mille(50) {
            self.send_to(node, delay * 5, transfer.outcome(false));
        } else {
            self.send_to(receiver, delay, Happening::StateComes(Box::new(transfer)));
        }
    }

    /// Asks the engine whether it takes a snapshot.
    pub(super) fn offer_transfer(&mut self, node: usize, transfer: Transfer) {
        let running = self.running(node);
        let (number, replica, point) = (transfer.number, (transfer.shard, transfer.receiver()), transfer.point());
        let message = transfer.message.clone();
        let footprint = transfer.footprint;
        let verdicts = Arc::clone(&running.verdicts);
        running.engines().post(transfer.shard, move |it| {
            let is_accepted = it.engine.begin_receiving(replica.0, &message).is_ok()
                && it
                    .engine
                    .reserve_for_snapshot((replica.0, point.index), footprint, (it.now, it.wall), it.answers)
                    .is_ok();
            // Some transfers find the container full.
            if is_accepted && number % 4 == 3 {
                it.engine.make_room_for_snapshot((replica.0, point.index), it.now, it.wall, it.answers);
            }
            verdicts.put(|verdicts| verdicts.push((number, is_accepted)));
        });
        running.incoming.insert(number, transfer);
    }

    /// Starts the transfers that engines have accepted, and declines the others.
    pub(super) fn continue_transfers(&mut self, node: usize) {
        while let Some(running) = self.members[node].running.as_mut()
            && let Some((number, is_accepted)) = running.verdicts.take(Vec::pop)
        {
            let mut transfer = running.incoming.remove(&number).expect("it was offered");
            if !is_accepted {
                self.answer_transfer(&transfer, false);
                continue;
            }
            let writer = running.home.snapshots().receiver(transfer.shard, transfer.receiver(), &transfer.point());
            let started = writer.map_err(ReceiveError::from).and_then(|mut writer| {
                transfer.pieces[..transfer.pieces.len() / 2].iter().try_for_each(|piece| writer.push(piece))?;
                Ok(writer)
            });
            match started {
                Ok(writer) => {
                    transfer.writer = Some(writer);
                    running.incoming.insert(number, transfer);
                    let took = self.random.within(500, 50_000) + self.limits.transfer_us;
                    self.send_to(node, took, Happening::StateDone { number });
                }
                Err(error) => self.fail_transfer(node, &transfer, &error),
            }
        }
    }

    pub(super) fn finish_transfer(&mut self, node: usize, number: u64) {
        let mut transfer = self.running(node).incoming.remove(&number).expect("it was started");
        let (mut writer, rest) = (transfer.writer.take().expect("it was started"), transfer.pieces.len() / 2);
        let written = transfer.pieces[rest..].iter().try_for_each(|piece| writer.push(piece));
        let written = written.and_then(|()| writer.finish());
        let kept = written.and_then(|(state, bytes, replaced)| Ok(replaced.remove().map(|()| (state, bytes))?));
        let (state, bytes) = match kept {
            Ok(kept) => kept,
            Err(error) => return self.fail_transfer(node, &transfer, &error),
        };
        assert!(transfer.is_complete, "node {node} accepts a snapshot from which keys are missing");
        let was_damaged =
            self.running(node).replica(transfer.shard).is_some_and(|replica| replica.log().health().is_damaged());
        self.tiering.counts.rebuilt += u64::from(was_damaged);
        self.invariants.states_installed += 1;
        self.invariants.spools.installed(node, transfer.receiver(), transfer.point().index);
        self.answer_transfer(&transfer, true);
        let Transfer { shard, message, .. } = transfer;
        self.running(node).engines().post(shard, move |it| it.engine.snapshot_received(shard, message, state, bytes));
    }

    /// Handles a snapshot that the disk did not take, or that its sender could not read.
    fn fail_transfer(&mut self, node: usize, transfer: &Transfer, error: &ReceiveError) {
        assert!(matches!(error, ReceiveError::Storage(_)) || !transfer.is_complete, "node {node}: {error}");
        self.answer_transfer(transfer, false);
        if is_power_cut(&error.to_string()) {
            return self.died(node, &error.to_string());
        }
        let shard = transfer.shard;
        self.running(node).engines().post(shard, move |it| it.engine.stop_receiving(shard));
    }

    pub(super) fn answer_transfer(&mut self, transfer: &Transfer, arrived: bool) {
        let (delay, happening) = (self.delay(), transfer.outcome(arrived));
        self.schedule(delay, Due::AtNode { node: transfer.from, life: transfer.from_life, happening });
    }
}
