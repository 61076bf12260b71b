//! Where programs start: a client of a region, and builders for its calls.
//!
//! Inputs are builders and outputs are non-exhaustive, so that each can grow without breaking a program.

use crate::control::{ControlError, ControlPlane, per_member_timeout};
use crate::encryption::{KeySource, Keyring, check_encrypts, refusal, trial};
use crate::error::ClientError;
use crate::locality::Locality;
use crate::volume::{ATTACH_WITHIN, Volume, VolumeOptions, client_token};
use ashlar_client_core::WaitPolicy;
use ashlar_proto::address::Address;
use ashlar_proto::connector::{transport, transport_with};
use ashlar_proto::convert::ConvertError;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use ashlar_tls::Credentials;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

/// A client of a region. Clones share its connections. Use it within a tokio runtime.
///
/// Each call is retried at all members until the timeout, and takes effect once.
#[derive(Clone, Debug)]
pub struct Client {
    control: ControlPlane,
    timeout: Duration,
    /// Named in each create: a retry at a member of another zone would otherwise create a second volume.
    zone: String,
}

impl Client {
    /// Connects to the control-plane members at these addresses (`host:port`).
    ///
    /// # Errors
    /// As [`ClientBuilder::connect`].
    pub async fn connect(
        endpoints: impl IntoIterator<Item: Into<String>>,
    ) -> Result<Self, ClientError> {
        Self::builder(endpoints).connect().await
    }

    /// The same with options.
    pub fn builder(endpoints: impl IntoIterator<Item: Into<String>>) -> ClientBuilder {
        let endpoints = endpoints.into_iter().map(Into::into).collect();
        ClientBuilder { endpoints, timeout: ATTACH_WITHIN, tls_dir: None, key: None }
    }

    /// Creates a volume. Its size is rounded up to a multiple of 4096.
    pub fn create_volume(&self, name: &str, size_bytes: u64) -> CreateVolumeBuilder<'_> {
        let (name, zone, client_token) = (name.to_owned(), self.zone.clone(), client_token());
        let request =
            v1::CreateVolumeRequest { name, size_bytes, zone, client_token, ..Default::default() };
        CreateVolumeBuilder { client: self, request, is_encrypted: false }
    }

    /// Changes the limits or replicas of a volume, by id or name, also while it is in use.
    pub fn modify_volume(&self, volume: &str) -> ModifyVolumeBuilder<'_> {
        let (volume, client_token) = (volume.to_owned(), client_token());
        let request = v1::ModifyVolumeRequest { volume, client_token, ..Default::default() };
        ModifyVolumeBuilder { client: self, request }
    }

    /// Attaches a volume, by id or name.
    pub fn attach(&self, volume: &str) -> AttachBuilder<'_> {
        AttachBuilder {
            client: self,
            volume: volume.to_owned(),
            options: VolumeOptions::default(),
            is_encrypted: false,
            locality: Locality::default(),
        }
    }

    /// Describes a volume, by id or name.
    ///
    /// # Errors
    /// It does not exist, or no member answered.
    pub async fn volume(&self, volume: &str) -> Result<VolumeInfo, ClientError> {
        let request = v1::GetVolumeRequest { volume: volume.to_owned(), ..Default::default() };
        Ok(VolumeInfo::read(self.call(&request).await?.volume)?)
    }

    /// Deletes a volume, by id or name.
    ///
    /// # Errors
    /// It is attached or does not exist, or no member answered.
    pub async fn delete_volume(&self, volume: &str) -> Result<(), ClientError> {
        let (volume, client_token) = (volume.to_owned(), client_token());
        self.call(&v1::DeleteVolumeRequest { volume, client_token, ..Default::default() }).await?;
        Ok(())
    }

    async fn call<R: Rpc>(&self, request: &R) -> Result<R::Reply, ControlError> {
        self.control.clone().call(self.timeout, per_member_timeout(self.timeout), request).await
    }
}

/// The options of a [`Client`].
#[derive(Clone, Debug)]
#[must_use = "call `connect`"]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    timeout: Duration,
    tls_dir: Option<PathBuf>,
    key: Option<KeySource>,
}

impl ClientBuilder {
    /// Limits each call to the control plane, with its retries; 30 s by default.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// The folder with `ca.crt`, `tls.crt` and `tls.key`, which is read again for each connection; by default
    /// `$ASHLAR_TLS_DIR`. Without one, nothing is encrypted or authenticated.
    pub fn tls_dir(mut self, folder: impl Into<PathBuf>) -> Self {
        self.tls_dir = Some(folder.into());
        self
    }

    /// The file with the master key of encrypted volumes; by default `$ASHLAR_KEY_FILE`.
    pub fn key_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.key = Some(KeySource::File(file.into()));
        self
    }

    /// A shell command that prints that key instead; by default `$ASHLAR_KEY_COMMAND`.
    pub fn key_command(mut self, command: impl Into<OsString>) -> Self {
        self.key = Some(KeySource::Command(command.into()));
        self
    }

    /// Waits until a member answers.
    ///
    /// # Errors
    /// An address is malformed, or no member answered.
    pub async fn connect(self) -> Result<Client, ClientError> {
        let reach = self
            .tls_dir
            .map_or_else(transport, |folder| transport_with(Credentials::open(folder, true)));
        let own = reach
            .credentials()
            .own()
            .map_err(|error| refusal(ErrorReason::Unauthenticated, error.to_string()))?;
        // Without a certificate, `https` would promise an encryption that there is not.
        let plain = |one: Address<'_>| {
            if one.is_plain() || (one.asks_for_tls() && own.is_some()) {
                Ok(one.to_string())
            } else {
                Err(ControlError::Endpoint(one.to_string()))
            }
        };
        let endpoints: Vec<String> =
            Address::list(&self.endpoints.join(",")).map(plain).collect::<Result<_, _>>()?;
        let (mut control, timeout) = (ControlPlane::over(reach, &endpoints)?, self.timeout);
        control.keys = Keyring::with_source(self.key);
        let zones =
            control.call(timeout, per_member_timeout(timeout), &v1::ListZonesRequest {}).await?;
        Ok(Client { control, timeout, zone: zones.zone })
    }
}

/// The options of [`Client::create_volume`].
#[derive(Clone, Debug)]
#[must_use = "call `send`"]
pub struct CreateVolumeBuilder<'a> {
    client: &'a Client,
    request: v1::CreateVolumeRequest,
    is_encrypted: bool,
}

impl CreateVolumeBuilder<'_> {
    /// The number of replicas, 1 to 5; 3 by default.
    pub fn replicas(mut self, replicas: u32) -> Self {
        self.request.copies = replicas;
        self
    }

    /// The zone; by default that of the member that answered when the client connected.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.request.zone = zone.into();
        self
    }

    /// Limits its requests per second: at least 100.
    pub fn iops(mut self, iops: u64) -> Self {
        self.request.limits.get_or_insert_default().iops = iops;
        self
    }

    /// Limits its bytes per second: at least 1 MiB.
    pub fn bandwidth(mut self, bytes_per_second: u64) -> Self {
        self.request.limits.get_or_insert_default().bytes_per_second = bytes_per_second;
        self
    }

    /// Encrypts its content in the clients, with a key that the master key wraps.
    pub fn encrypted(mut self, encrypted: bool) -> Self {
        self.is_encrypted = encrypted;
        self
    }

    /// Creates the volume, which can be attached at once.
    ///
    /// # Errors
    /// The control plane rejected the call, or no member answered.
    pub async fn send(mut self) -> Result<VolumeInfo, ClientError> {
        if self.is_encrypted {
            let (keys, request) = (&self.client.control.keys, self.request);
            self.request = keys.in_background(|keys| keys.with_new_key(request)).await?;
            check_encrypts(&self.client.call(&trial(&self.request)).await?)?;
        }
        Ok(VolumeInfo::read(self.client.call(&self.request).await?.volume)?)
    }
}

/// The options of [`Client::modify_volume`]. What is not set stays as it is.
#[derive(Clone, Debug)]
#[must_use = "call `send`"]
pub struct ModifyVolumeBuilder<'a> {
    client: &'a Client,
    request: v1::ModifyVolumeRequest,
}

impl ModifyVolumeBuilder<'_> {
    /// Limits its requests per second: at least 100. `None` removes the limit.
    pub fn iops(mut self, iops: impl Into<Option<u64>>) -> Self {
        self.request.iops = Some(iops.into().unwrap_or(0));
        self
    }

    /// Limits its bytes per second: at least 1 MiB. `None` removes the limit.
    pub fn bandwidth(mut self, bytes_per_second: impl Into<Option<u64>>) -> Self {
        self.request.bytes_per_second = Some(bytes_per_second.into().unwrap_or(0));
        self
    }

    /// The number of replicas, 1 to 5. They are added or removed in the background.
    pub fn replicas(mut self, replicas: u32) -> Self {
        self.request.copies = Some(replicas);
        self
    }

    /// Changes the volume.
    ///
    /// # Errors
    /// The control plane rejected the call, or no member answered.
    pub async fn send(self) -> Result<VolumeInfo, ClientError> {
        Ok(VolumeInfo::read(self.client.call(&self.request).await?.volume)?)
    }
}

/// The options of [`Client::attach`].
#[derive(Clone, Debug)]
#[must_use = "call `send`"]
pub struct AttachBuilder<'a> {
    client: &'a Client,
    volume: String,
    options: VolumeOptions,
    is_encrypted: bool,
    locality: Locality,
}

impl AttachBuilder<'_> {
    /// The name of this client in the volume's status; by default its process id.
    pub fn client_name(mut self, name: impl Into<String>) -> Self {
        self.options.client_name = name.into();
        self
    }

    /// Takes the volume from the client that has it, and fences that client.
    pub fn force(mut self, force: bool) -> Self {
        self.options.force = force;
        self
    }

    /// Only reads, while another client may have the volume attached.
    pub fn reader(mut self, reader: bool) -> Self {
        self.options.reader = reader;
        self
    }

    /// Refuses a volume that is not encrypted. Otherwise the zone decides whether this client encrypts.
    pub fn encrypted(mut self, encrypted: bool) -> Self {
        self.is_encrypted = encrypted;
        self
    }

    /// What moves to this host, if it has a node.
    pub fn locality(mut self, locality: Locality) -> Self {
        self.locality = locality;
        self
    }

    /// Fails a request that is blocked this long, whatever the volume's own setting is.
    pub fn error_after(mut self, time: Duration) -> Self {
        self.options.policy = Some(WaitPolicy::EioAfter(time));
        self
    }

    /// Attaches the volume and opens it.
    ///
    /// # Errors
    /// The control plane rejected the call, or no member answered.
    pub async fn send(self) -> Result<Volume, ClientError> {
        let Self { client, volume, options, is_encrypted, locality } = self;
        let mut control = client.control.clone();
        control.keys.insists = is_encrypted;
        control.locality = locality;
        Ok(Volume::attach_through(control, &volume, options, client.timeout).await?)
    }
}

/// A volume as the control plane describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VolumeInfo {
    /// Its id, unique in the region.
    pub id: String,
    /// Its name, unique in its zone; may be empty.
    pub name: String,
    /// Its size.
    pub size_bytes: u64,
    /// The number of replicas that it should have.
    pub replicas: u32,
    /// The name of the client that has it attached.
    pub attached_to: Option<String>,
    /// Its limit on requests per second.
    pub iops: Option<u64>,
    /// Its limit on bytes per second.
    pub bandwidth: Option<u64>,
    /// Whether its clients encrypt it.
    pub encrypted: bool,
    /// The names of up to 64 readers that were heard in the last 15 s. Only from [`Client::volume`].
    pub readers: Vec<String>,
    /// Likewise its standby attachments, and the hosts of `ashlar standby` that do not have it.
    pub standbys: Vec<String>,
}

impl VolumeInfo {
    fn read(wire: Option<v1::Volume>) -> Result<Self, ControlError> {
        let wire = wire.ok_or(ConvertError::Missing("volume"))?;
        let names = |is_standby: bool| {
            let some = wire
                .readers
                .iter()
                .filter(move |it| (it.standby_for_generation != 0) == is_standby);
            some.map(|reader| reader.client_name.clone())
        };
        let active = wire.attachment.as_ref().map(|attachment| &attachment.client_name);
        let hosts =
            wire.standby_hosts.iter().map(|host| &host.name).filter(|it| Some(*it) != active);
        Ok(Self {
            readers: names(false).collect(),
            standbys: names(true).chain(hosts.cloned()).collect(),
            encrypted: !wire.encryption_key.is_empty(),
            id: wire.id,
            name: wire.name,
            size_bytes: wire.geometry.ok_or(ConvertError::Missing("volume.geometry"))?.size_bytes,
            replicas: wire.copies_wanted,
            attached_to: wire.attachment.map(|attachment| attachment.client_name),
            iops: wire.limits.map(|limits| limits.iops).filter(|limit| *limit > 0),
            bandwidth: wire.limits.map(|limits| limits.bytes_per_second).filter(|limit| *limit > 0),
        })
    }
}
