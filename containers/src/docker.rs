//! The Docker volume plugin: JSON over HTTP on a Unix socket.
//!
//! A volume is mounted at `FOLDER/NAME/mount` while it has users, each a file in `FOLDER/NAME/users`. Containers get its
//! subfolder `data`: databases refuse a folder with `lost+found`.

use std::convert::Infallible;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use ashlar_admin::connect::block_on;
use ashlar_client::mount;
use ashlar_env::task::spawn_named;
use ashlar_host::{AttachOptions, FileSystem};
use ashlar_proto::v1;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::UnixListener;
use tonic::Status;

use crate::local::{at_path, bytes_min, file_system};
use crate::parameters::VolumeParameters;
use crate::volumes::{
    DEFAULT_BYTES, ManagedVolumes, NAME_BYTES_MAX, differs, is_usable, size_of, status,
};
use crate::wire::StringMap;

const REQUEST_BYTES_MAX: usize = 64 << 10;

/// The settings of a plugin.
#[derive(Debug)]
pub struct DockerPlugin {
    volumes: ManagedVolumes,
    folder: PathBuf,
    /// Docker does not repeat a call that is refused as concurrent, so calls wait. Volumes share these by a hash.
    turns: [Mutex<()>; 256],
}

/// Serves calls for ever.
///
/// # Errors
/// If the socket fails.
pub async fn serve_docker(plugin: DockerPlugin, listener: UnixListener) -> std::io::Result<()> {
    let plugin = Arc::new(plugin);
    loop {
        let (stream, plugin) = (TokioIo::new(listener.accept().await?.0), plugin.clone());
        let service = hyper::service::service_fn(move |request| answer(plugin.clone(), request));
        let connection =
            hyper::server::conn::http1::Builder::new().serve_connection(stream, service);
        spawn_named("docker-connection", connection);
    }
}

async fn answer(
    plugin: Arc<DockerPlugin>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let call = request.uri().path().to_owned();
    let body = Limited::new(request.into_body(), REQUEST_BYTES_MAX).collect().await;
    let body = body.ok().and_then(|body| serde_json::from_slice(&body.to_bytes()).ok());
    let outcome =
        tokio::task::spawn_blocking(move || plugin.call(&call, &body.unwrap_or_default()));
    let (code, body) =
        match outcome.await.unwrap_or_else(|error| Err(Status::from_error(error.into()))) {
            Ok(body) => (StatusCode::OK, body),
            Err(status) => (StatusCode::INTERNAL_SERVER_ERROR, json!({ "Err": status.message() })),
        };
    let mut response = Response::new(Full::from(body.to_string()));
    *response.status_mut() = code;
    Ok(response)
}

/// A field that is safe as a file name.
fn word<'a>(request: &'a Value, field: &str) -> Result<&'a str, Status> {
    let is_word = |text: &&str| {
        text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
    };
    let found = request.get(field).and_then(Value::as_str).filter(is_word);
    found.ok_or_else(|| Status::invalid_argument(format!("{field} is not valid")))
}

impl DockerPlugin {
    /// Volumes are mounted below `folder`, which is given by its real path.
    pub fn new(volumes: ManagedVolumes, folder: PathBuf) -> Self {
        Self { volumes, folder, turns: std::array::from_fn(|_| Mutex::default()) }
    }

    fn call(&self, call: &str, request: &Value) -> Result<Value, Status> {
        let name = match call {
            "/Plugin.Activate" => return Ok(json!({ "Implements": ["VolumeDriver"] })),
            "/VolumeDriver.Capabilities" => {
                return Ok(json!({ "Capabilities": { "Scope": "global" } }));
            }
            "/VolumeDriver.List" => return self.list(),
            _ => word(request, "Name")?,
        };
        let volume = format!("{}{name}", self.volumes.prefix);
        let (home, [hash, ..]) =
            (self.folder.join(name), *blake3::hash(name.as_bytes()).as_bytes());
        match call {
            "/VolumeDriver.Get" => {
                return Ok(json!({ "Volume": self.shown(&self.volumes.get(&volume)?) }));
            }
            "/VolumeDriver.Path" => return Ok(json!({ "Mountpoint": data_in(&home) })),
            _ => {}
        }
        let turn = self.turns.get(usize::from(hash));
        let _turn = turn.map(|turn| turn.lock().unwrap_or_else(PoisonError::into_inner));
        let user = || Ok::<_, Status>(home.join("users").join(word(request, "ID")?));
        match call {
            "/VolumeDriver.Create" => self.create(&volume, &home, request.get("Opts"))?,
            "/VolumeDriver.Remove" => {
                self.release_if_unused(&volume, &home)?;
                self.volumes.delete(&volume)?;
                self.volumes.expect_encrypted(&volume, false)?;
            }
            "/VolumeDriver.Mount" => {
                let user = user()?;
                self.mount(&volume, &home, None)?;
                fs::write(&user, "").map_err(at_path(&user))?;
                return Ok(json!({ "Mountpoint": data_in(&home) }));
            }
            "/VolumeDriver.Unmount" => {
                fs::remove_file(user()?).ok();
                self.release_if_unused(&volume, &home)?;
            }
            _ => return Err(Status::unimplemented(format!("the plugin has no call {call}"))),
        }
        Ok(json!({}))
    }

    fn create(&self, name: &str, home: &Path, options: Option<&Value>) -> Result<(), Status> {
        if name.len() > NAME_BYTES_MAX {
            let most = NAME_BYTES_MAX.saturating_sub(self.volumes.prefix.len());
            return Err(Status::invalid_argument(format!("a name has at most {most} characters")));
        }
        let options: Result<Option<StringMap>, _> =
            serde_json::from_value(options.cloned().unwrap_or_default());
        let options = options.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut options = options.unwrap_or_default();
        let has_options = !options.is_empty();
        let size = options.remove("size").map(|size| (self.volumes.parse_size)(&size));
        let size = size.transpose().map_err(Status::invalid_argument)?;
        let file_system = file_system(&options.remove("fs").unwrap_or_default())?;
        if size.is_some_and(|size| size < bytes_min(file_system)) {
            let least = bytes_min(file_system) >> 20;
            return Err(Status::invalid_argument(format!("the file system needs {least} MiB")));
        }
        let parameters = VolumeParameters::parse(&options, self.volumes.parse_size)?;
        let volume = match self.volumes.find(name)? {
            // It may have grown since.
            Some(found)
                if has_options && (!parameters.fit(&found) || size > Some(size_of(&found))) =>
            {
                return Err(differs(&found));
            }
            Some(found) => self.volumes.wait((found, None), is_usable)?,
            None => {
                let zone =
                    parameters.zone.clone().map_or_else(|| self.volumes.default_zone(), Ok)?;
                self.volumes.create((&zone, name), size.unwrap_or(DEFAULT_BYTES), &parameters)?
            }
        };
        // Later calls have no options.
        if parameters.encrypted {
            self.volumes.expect_encrypted(name, true)?;
        }
        if file_system.is_some() && volume.generation == 0 {
            self.mount(name, home, file_system).inspect_err(|_| drop(self.volumes.delete(name)))?;
            self.release_if_unused(name, home)?;
        }
        Ok(())
    }

    fn mount(&self, volume: &str, home: &Path, format: Option<FileSystem>) -> Result<(), Status> {
        let (folder, users) = (home.join("mount"), home.join("users"));
        self.volumes.attach(volume, &AttachOptions::new(volume))?;
        if mount::find(&folder).is_none() {
            // Those of before a reboot, or of a fenced attachment.
            fs::remove_dir_all(&users).ok();
        }
        let mounted = self.volumes.mount(volume, &folder, (format, false)).and_then(|()| {
            let folders = [users, folder.join("data")];
            folders.iter().try_for_each(|one| fs::create_dir_all(one).map_err(at_path(one)))
        });
        mounted.inspect_err(|_| drop(self.release_if_unused(volume, home)))
    }

    fn release_if_unused(&self, volume: &str, home: &Path) -> Result<(), Status> {
        let (folder, users) = (home.join("mount"), home.join("users"));
        let has_users = fs::read_dir(&users).is_ok_and(|mut all| all.next().is_some());
        if has_users && mount::find(&folder).is_some() {
            return Ok(());
        }
        self.volumes.release(volume, &folder)?;
        fs::remove_dir_all(users).ok();
        // Only if they are empty.
        fs::remove_dir(folder).and_then(|()| fs::remove_dir(home)).ok();
        Ok(())
    }

    fn shown(&self, volume: &v1::Volume) -> Value {
        let name = volume.name.strip_prefix(&self.volumes.prefix).unwrap_or(&volume.name);
        let client = volume.attachment.as_ref().map(|attachment| &attachment.client_name);
        json!({
            "Name": name,
            "Mountpoint": data_in(&self.folder.join(name)),
            "Status": { "id": volume.id, "size_bytes": size_of(volume), "attached_to": client },
        })
    }

    fn list(&self) -> Result<Value, Status> {
        let admin = self.volumes.control.admin();
        let all = block_on(admin.volumes(self.volumes.list_request())).map_err(status)?.volumes;
        Ok(json!({ "Volumes": Vec::from_iter(all.iter().map(|volume| self.shown(volume))) }))
    }
}

/// Empty while the volume is not mounted.
fn data_in(home: &Path) -> PathBuf {
    let folder = home.join("mount");
    let is_mounted = home.exists() && ashlar_env::mounts::at(&folder).is_some();
    if is_mounted { folder.join("data") } else { PathBuf::new() }
}
