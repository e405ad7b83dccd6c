//! One admin call over mutual TLS.

use std::error::Error;
use std::path::Path;

use pilothouse::domain::principal::RoleKind;
use pilothouse::ops::config::Problems;
use pilothouse::rpc::client::AdminClient;
use pilothouse::tls::TlsFile;

/// Returns the names of all controllers. `endpoint` is the admin port of any of them, as in `https://10.0.0.1:7003`.
/// `tls_dir` has the operator's certificate: it is `tls.dir` in the `client.toml` that `cluster init` has written.
pub async fn controller_names(endpoint: &str, tls_dir: &Path) -> Result<Vec<String>, Box<dyn Error>> {
    let files = TlsFile {
        dir: Some(tls_dir.to_owned()),
        ..TlsFile::default()
    };
    let mut problems = Problems::default();
    let Some(tls) = files.resolve(RoleKind::Admin, &mut problems) else {
        return Err(problems.into_invalid().into());
    };
    let mut client = AdminClient::connect(&[endpoint.parse()?], None, tls.open()?).await?;
    let status = client.status().await?;
    Ok(status.members.into_iter().map(|member| member.name).collect())
}
