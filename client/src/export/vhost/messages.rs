//! Answers the messages of a front end (<https://www.qemu.org/docs/master/interop/vhost-user.html>).

use super::mapping::GuardedMapping;
use super::queue::SIZE_MAX;
use super::request::{self, QUEUES_MAX};
use super::session::{VhostSession, VhostState};
use ashlar_env::task::spawn_named;
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::fs::File;
use std::sync::Arc;
use tokio::runtime::Handle;
use vhost::VhostUserMemoryRegionBase;
use vhost::vhost_user::message::{
    VhostTransferStateDirection, VhostTransferStatePhase, VhostUserConfigFlags, VhostUserInflight,
    VhostUserLog, VhostUserMemoryRegion, VhostUserShMemConfig, VhostUserSharedMsg,
    VhostUserSingleMemoryRegion, VhostUserVringAddrFlags, VhostUserVringState,
};
use vhost::vhost_user::{
    Error, GpuBackend, Result, VhostUserBackendReqHandlerMut,
    VhostUserProtocolFeatures as Protocol, VhostUserVirtioFeatures as Virtio,
};

const UNSUPPORTED: Error = Error::InvalidOperation("not supported");

#[derive(Debug)]
pub(super) struct VhostMessages {
    session: Arc<VhostSession>,
    runtime: Handle,
    /// The table of unanswered requests, and the marks that it has for each queue.
    marks: Option<(Arc<GuardedMapping>, u16)>,
}

impl VhostMessages {
    pub(super) fn new(session: Arc<VhostSession>) -> Self {
        Self { session, runtime: Handle::current(), marks: None }
    }

    fn change(&self, change: impl FnOnce(&mut VhostState) -> std::io::Result<()>) -> Result<()> {
        let mut state = self.session.lock();
        if state.is_over {
            return Err(Error::Disconnected);
        }
        change(&mut state).map_err(Error::ReqHandlerError)
    }
}

fn narrow<T: TryFrom<u32>>(number: u32) -> Result<T> {
    T::try_from(number).map_err(|_| Error::InvalidParam)
}

impl VhostUserBackendReqHandlerMut for VhostMessages {
    fn get_features(&mut self) -> Result<u64> {
        let transport = Virtio::PROTOCOL_FEATURES | Virtio::LOG_ALL;
        Ok(request::features(&self.session.device) | transport.bits())
    }

    fn set_features(&mut self, features: u64) -> Result<()> {
        let mut state = self.session.lock();
        state.ram.is_logging = features & Virtio::LOG_ALL.bits() != 0;
        state.needs_enabling = features & Virtio::PROTOCOL_FEATURES.bits() != 0;
        self.session.may_take.notify_waiters();
        Ok(())
    }

    fn get_protocol_features(&mut self) -> Result<Protocol> {
        Ok(Protocol::MQ
            | Protocol::CONFIG
            | Protocol::BACKEND_REQ
            | Protocol::LOG_SHMFD
            | Protocol::INFLIGHT_SHMFD
            | Protocol::CONFIGURE_MEM_SLOTS)
    }

    fn get_queue_num(&mut self) -> Result<u64> {
        Ok(QUEUES_MAX.into())
    }

    fn get_max_mem_slots(&mut self) -> Result<u64> {
        Ok(256)
    }

    fn get_config(&mut self, offset: u32, size: u32, _: VhostUserConfigFlags) -> Result<Vec<u8>> {
        if offset == 0 {
            self.session.lock().known_size = self.session.device.size_bytes();
        }
        let whole =
            request::configuration(&self.session.device).into_iter().chain(std::iter::repeat(0));
        Ok(whole.skip(offset as usize).take(size as usize).collect())
    }

    fn set_mem_table(
        &mut self,
        regions: &[VhostUserMemoryRegion],
        files: Vec<File>,
        _: Option<bool>,
    ) -> Result<Option<Vec<VhostUserMemoryRegionBase>>> {
        self.change(|VhostState { ram, .. }| {
            ram.clear();
            regions.iter().zip(files).try_for_each(|(region, file)| ram.add(region, file))
        })
        .map(|()| None)
    }

    fn add_mem_region(
        &mut self,
        region: &VhostUserSingleMemoryRegion,
        file: File,
        _: Option<bool>,
    ) -> Result<Option<VhostUserMemoryRegionBase>> {
        self.change(|state| state.ram.add(region, file)).map(|()| None)
    }

    fn remove_mem_region(&mut self, region: &VhostUserSingleMemoryRegion) -> Result<()> {
        self.change(|state| state.ram.remove(region.guest_phys_addr, region.memory_size))
    }

    fn set_log_base(&mut self, log: &VhostUserLog, file: File) -> Result<()> {
        let log = GuardedMapping::new(file, log.mmap_offset, log.mmap_size)
            .map_err(Error::ReqHandlerError)?;
        self.session.lock().ram.log = Some(log);
        Ok(())
    }

    fn get_inflight_fd(&mut self, wanted: &VhostUserInflight) -> Result<(VhostUserInflight, File)> {
        let bytes = 4 * u64::from(wanted.num_queues) * u64::from(wanted.queue_size);
        let file = memfd_create("ashlar-inflight", MFdFlags::MFD_CLOEXEC);
        let file = File::from(file.map_err(|_| Error::MemFdCreateError)?);
        file.set_len(bytes).map_err(Error::ReqHandlerError)?;
        Ok((VhostUserInflight::new(bytes, 0, wanted.num_queues, wanted.queue_size), file))
    }

    fn set_inflight_fd(&mut self, table: &VhostUserInflight, file: File) -> Result<()> {
        let marks = GuardedMapping::new(file, table.mmap_offset, table.mmap_size)
            .map_err(Error::ReqHandlerError)?;
        self.marks = Some((Arc::new(marks), table.queue_size));
        Ok(())
    }

    fn set_vring_num(&mut self, index: u32, size: u32) -> Result<()> {
        let size =
            Some(narrow::<u16>(size)?).filter(|size| size.is_power_of_two() && *size <= SIZE_MAX);
        self.session.lock().queues.entry(narrow(index)?).or_default().ring.size =
            size.ok_or(Error::InvalidParam)?;
        Ok(())
    }

    /// Comes again while the queue runs, when a migration begins.
    fn set_vring_addr(
        &mut self,
        index: u32,
        flags: VhostUserVringAddrFlags,
        descriptors: u64,
        used: u64,
        available: u64,
        log: u64,
    ) -> Result<()> {
        let log = flags.contains(VhostUserVringAddrFlags::VHOST_VRING_F_LOG).then_some(log);
        if log.is_some_and(|at| at >= 1 << 63) {
            return Err(Error::InvalidParam);
        }
        let VhostState { ram, queues, .. } = &mut *self.session.lock();
        let ring = &mut queues.entry(narrow(index)?).or_default().ring;
        let at =
            |address| ram.translate(address).filter(|at| *at < 1 << 63).ok_or(Error::InvalidParam);
        (ring.descriptors, ring.used, ring.available) =
            (at(descriptors)?, at(used)?, at(available)?);
        ring.used_log = log;
        Ok(())
    }

    fn set_vring_base(&mut self, index: u32, base: u32) -> Result<()> {
        self.session.lock().queues.entry(narrow(index)?).or_default().ring.next_available =
            narrow(base)?;
        Ok(())
    }

    fn get_vring_base(&mut self, index: u32) -> Result<VhostUserVringState> {
        let base = self.session.stop_queue(narrow(index)?).ok_or(Error::Disconnected)?;
        Ok(VhostUserVringState::new(index, base.into()))
    }

    fn set_vring_kick(&mut self, index: u8, kick: Option<File>) -> Result<()> {
        let kick = kick.ok_or(UNSUPPORTED)?;
        let VhostState { ram, queues, .. } = &mut *self.session.lock();
        let queue =
            queues.get_mut(&index).filter(|it| it.ring.size > 0).ok_or(Error::InvalidParam)?;
        // A queue that runs only gets another descriptor.
        if queue.task.is_none() {
            let marks =
                self.marks.clone().map(|(all, each)| (all, usize::from(index) * usize::from(each)));
            queue.ring.start(ram, marks).ok_or(Error::InvalidParam)?;
            // The previous daemon may have died between an answer and its interrupt.
            queue.interrupt();
            self.session.started.notify_one();
        }
        let (session, _entered) = (self.session.clone(), self.runtime.enter());
        let logged = async move {
            if let Err(error) = session.clone().serve_queue(index, kick).await {
                tracing::error!(%error, index, "a queue has stopped until the guest resets it");
                session.lock().queues.entry(index).or_default().announce_error();
            }
        };
        queue.task = Some(spawn_named("client-vhost-queue", logged).abort_on_drop());
        Ok(())
    }

    fn set_vring_call(&mut self, index: u8, call: Option<File>) -> Result<()> {
        let mut state = self.session.lock();
        let queue = state.queues.entry(index).or_default();
        queue.call = call;
        // For answers that went to the previous one.
        if queue.task.is_some() {
            queue.interrupt();
        }
        Ok(())
    }

    fn set_vring_enable(&mut self, index: u32, is_enabled: bool) -> Result<()> {
        self.session.lock().queues.entry(narrow(index)?).or_default().is_enabled = is_enabled;
        self.session.may_take.notify_waiters();
        Ok(())
    }

    fn set_vring_err(&mut self, index: u8, error: Option<File>) -> Result<()> {
        self.session.lock().queues.entry(index).or_default().error = error;
        Ok(())
    }

    fn set_owner(&mut self) -> Result<()> {
        Ok(())
    }

    fn reset_owner(&mut self) -> Result<()> {
        Ok(())
    }

    fn set_protocol_features(&mut self, _: u64) -> Result<()> {
        Ok(())
    }

    fn reset_device(&mut self) -> Result<()> {
        Err(UNSUPPORTED)
    }

    fn set_config(&mut self, _: u32, _: &[u8], _: VhostUserConfigFlags) -> Result<()> {
        Err(UNSUPPORTED)
    }

    fn set_gpu_socket(&mut self, _: GpuBackend) -> Result<()> {
        Err(UNSUPPORTED)
    }

    fn get_shared_object(&mut self, _: VhostUserSharedMsg) -> Result<File> {
        Err(UNSUPPORTED)
    }

    fn set_device_state_fd(
        &mut self,
        _: VhostTransferStateDirection,
        _: VhostTransferStatePhase,
        _: File,
    ) -> Result<Option<File>> {
        Err(UNSUPPORTED)
    }

    fn check_device_state(&mut self) -> Result<()> {
        Err(UNSUPPORTED)
    }

    fn get_shmem_config(&mut self) -> Result<VhostUserShMemConfig> {
        Err(UNSUPPORTED)
    }
}
