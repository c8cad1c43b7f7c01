//! Encrypts (seals) the secrets of a manifest's tools before the manifest is stored.
//!
//! A sealed secret is bound to its organization, its tool and the origin of the tool's URL. An update that
//! keeps a masked secret therefore cannot send it to another server.

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_outbound::echo::MASK;
use bowline_runtime::SecretSealer;
use bowline_types::{Secret, TenantId};
use reqwest::Url;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::model::{Manifest, ManifestError, ToolAccess};

#[derive(Debug)]
pub(crate) struct ToolSecrets(RwLock<SecretSealer>);

impl ToolSecrets {
    pub(super) fn new(node_secret: &Secret) -> Self {
        Self(RwLock::new(sealer_of(node_secret)))
    }

    pub(crate) fn rekey(&self, secret: &Secret) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = sealer_of(secret);
    }

    fn sealer(&self) -> RwLockReadGuard<'_, SecretSealer> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces every secret with a mask. A mask in `manifest` stands for the same secret of `previous`.
    pub(crate) fn seal(
        &self,
        tenant_id: TenantId,
        manifest: &mut Manifest,
        previous: Option<&Manifest>,
    ) -> Result<(), ManifestError> {
        for (name, tool) in &mut manifest.tools {
            let invalid =
                |problem: String| ManifestError { field: "tools", problem: format!("{name}: {problem}") };
            tool.sealed = previous.and_then(|previous| previous.tools.get(name)?.sealed.clone());
            self.unseal(tenant_id, name, tool).map_err(invalid)?;
            let secrets: BTreeMap<String, &mut String> = tool.secrets_mut().collect();
            let plaintext = (!secrets.is_empty()).then(|| json!(secrets).to_string());
            tool.mask();
            if let Some(plaintext) = plaintext {
                let sealed = self.sealer().seal(plaintext.as_bytes(), &context(tenant_id, name, tool));
                tool.sealed = Some(STANDARD.encode(sealed.map_err(|error| invalid(error.to_string()))?));
            }
        }
        Ok(())
    }

    /// Whether the tools of two sealed manifests differ, including their secrets.
    pub(crate) fn tools_differ(&self, tenant_id: TenantId, old: &Manifest, new: &Manifest) -> bool {
        let [old, new] = [old, new].map(|manifest| {
            let mut tools = manifest.tools.clone();
            tools.iter_mut().try_for_each(|(name, tool)| self.unseal(tenant_id, name, tool)).map(|()| tools)
        });
        old.is_err() || old != new
    }

    /// Replaces every mask with its secret.
    pub(super) fn unseal(
        &self,
        tenant_id: TenantId,
        name: &str,
        tool: &mut ToolAccess,
    ) -> Result<(), String> {
        let mut secrets: Option<BTreeMap<String, String>> = tool.sealed.take().and_then(|sealed| {
            let plaintext =
                self.sealer().open(&STANDARD.decode(sealed).ok()?, &context(tenant_id, name, tool)).ok()?;
            serde_json::from_slice(&plaintext).ok()
        });
        for (path, value) in tool.secrets_mut().filter(|(_, value)| *value == MASK) {
            *value = secrets.as_mut().and_then(|secrets| secrets.remove(&path)).ok_or_else(|| {
                format!("no secret is available for {path}; deploy its value again if the tool is new, or its host or agents.key has changed")
            })?;
        }
        Ok(())
    }
}

fn sealer_of(secret: &Secret) -> SecretSealer {
    SecretSealer::new(
        &Sha256::digest(format!("bowline agents tool secrets\n{}", secret.reveal().trim())).into(),
    )
}

fn context(tenant_id: TenantId, name: &str, tool: &ToolAccess) -> Vec<u8> {
    let origin =
        Url::parse(&tool.url).map_or_else(|_| tool.url.clone(), |url| url.origin().ascii_serialization());
    json!([tenant_id, name, origin]).to_string().into_bytes()
}
