//! The few calls that a storage pod makes to the API server of Kubernetes, as its service account.
//!
//! The library `kube` would add the types of the whole API to every build, for six kinds of object that are used by a
//! field or two.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ashlar_admin::connect::block_on;
use ashlar_admin::{Failure, FailureKind};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::{Certificate, Method, StatusCode};
use serde_json::{Value, json};

use crate::at;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// A client for one namespace.
#[derive(Debug)]
pub(crate) struct KubernetesApi {
    server: String,
    namespace: String,
}

/// The content of a secret at one version.
#[derive(Clone, Debug)]
pub(crate) struct Secret {
    name: String,
    version: Value,
    pub(crate) data: BTreeMap<String, String>,
}

/// Reads a variable that the kubelet or the chart sets.
pub(crate) fn variable(name: &str) -> Result<String, Failure> {
    std::env::var(name).map_err(|_| {
        Failure::new(FailureKind::Usage, format!("read the variable {name}"))
            .because("this command runs only in a pod of the Helm chart")
    })
}

fn account_file(name: &str) -> Result<String, Failure> {
    let path = Path::new(ACCOUNT).join(name);
    std::fs::read_to_string(&path).map_err(at(&path))
}

/// The string at a JSON pointer; empty if there is none.
pub(crate) fn text_at<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// The elements of the array at a JSON pointer.
pub(crate) fn list_at<'a>(object: &'a Value, pointer: &str) -> impl Iterator<Item = &'a Value> {
    object.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
}

impl KubernetesApi {
    #[expect(deprecated, reason = "ring lacks post-quantum algorithms, but builds in seconds")]
    pub(crate) fn of_pod() -> Result<Self, Failure> {
        // This fails only if a provider is installed already.
        drop(rustls::crypto::ring::default_provider().install_default());
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        Ok(Self {
            server: format!("https://{host}:{}", variable("KUBERNETES_SERVICE_PORT")?),
            namespace: account_file("namespace")?.trim().to_owned(),
        })
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }

    /// The path of objects in this namespace. `group` is `api/v1` or `apis/GROUP/VERSION`.
    pub(crate) fn path(&self, group: &str, objects: &str) -> String {
        format!("/{group}/namespaces/{}/{objects}", self.namespace)
    }

    pub(crate) fn get(&self, path: &str) -> Result<Value, Failure> {
        self.call(Method::GET, path, None)
    }

    /// Applies a JSON merge patch.
    pub(crate) fn patch(&self, path: &str, changes: &Value) -> Result<Value, Failure> {
        self.call(Method::PATCH, path, Some(("application/merge-patch+json", changes)))
    }

    pub(crate) fn create(&self, path: &str, object: &Value) -> Result<(), Failure> {
        self.call(Method::POST, path, Some(("application/json", object))).map(drop)
    }

    pub(crate) fn secret(&self, name: &str) -> Result<Secret, Failure> {
        match self.get(&self.path("api/v1", &format!("secrets/{name}"))) {
            Err(failure) if failure.kind() == FailureKind::NotFound => {
                Err(failure.try_next("run `helm upgrade`, which creates the secret again"))
            }
            found => found.map(|object| secret_in(name, &object)),
        }
    }

    /// Sets some keys of a secret, and removes those without a value. Fails with a conflict if the secret has changed
    /// since it was read, so each decision rests on all earlier ones.
    pub(crate) fn update(
        &self,
        secret: &mut Secret,
        changes: impl IntoIterator<Item = (String, Option<String>)>,
    ) -> Result<(), Failure> {
        let news =
            changes.into_iter().filter(|(key, value)| secret.data.get(key) != value.as_ref());
        let data = BTreeMap::from_iter(
            news.map(|(key, value)| (key, value.map(|value| STANDARD.encode(value)))),
        );
        if !data.is_empty() {
            let patch = json!({ "metadata": { "resourceVersion": secret.version }, "data": data });
            let path = self.path("api/v1", &format!("secrets/{}", secret.name));
            *secret = secret_in(&secret.name, &self.patch(&path, &patch)?);
        }
        Ok(())
    }

    fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<(&str, &Value)>,
    ) -> Result<Value, Failure> {
        let failed = |kind| Failure::new(kind, format!("call Kubernetes ({method} {path})"));
        let unanswered = |error: reqwest::Error| {
            let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |cause| {
                cause.source()
            });
            failed(FailureKind::Unavailable).because(causes.last().unwrap_or(&error))
        };
        // The kubelet replaces the token and the authority while the pod runs, so both are read for each call.
        let authorities =
            Certificate::from_pem_bundle(account_file("ca.crt")?.as_bytes()).map_err(unanswered)?;
        let builder = reqwest::Client::builder().tls_certs_only(authorities).no_proxy();
        let client =
            builder.user_agent("ashlar").timeout(ANSWER_WITHIN).build().map_err(unanswered)?;
        let mut request = client
            .request(method.clone(), format!("{}{path}", self.server))
            .bearer_auth(account_file("token")?.trim());
        if let Some((media_type, body)) = body {
            request = request.header("Content-Type", media_type).body(body.to_string());
        }
        let (status, answer) = block_on(async {
            let response = request.send().await.map_err(unanswered)?;
            Ok((response.status(), response.bytes().await.map_err(unanswered)?))
        })?;
        let answer: Value = serde_json::from_slice(&answer).map_err(|_| {
            failed(FailureKind::Error).because(format!("its answer ({status}) is not JSON"))
        })?;
        let kind = match status {
            status if status.is_success() => return Ok(answer),
            StatusCode::CONFLICT => FailureKind::Conflict,
            StatusCode::NOT_FOUND => FailureKind::NotFound,
            _ => FailureKind::Error,
        };
        Err(failed(kind).because(text_at(&answer, "/message")))
    }
}

fn secret_in(name: &str, object: &Value) -> Secret {
    let decoded = |(key, value): (&String, &Value)| {
        Some((key.clone(), String::from_utf8(STANDARD.decode(value.as_str()?).ok()?).ok()?))
    };
    let data = object.get("data").and_then(Value::as_object).into_iter().flatten();
    Secret {
        name: name.to_owned(),
        version: text_at(object, "/metadata/resourceVersion").into(),
        data: data.filter_map(decoded).collect(),
    }
}
