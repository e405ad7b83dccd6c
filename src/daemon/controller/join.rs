//! `controller join`: creates the key, certificate request and configuration of a new controller, and prints the
//! remaining steps.
//!
//! It belongs to the manual setup without an invitation, and does not contact the cluster.

use std::path::{Path, PathBuf};

use crate::arguments::enrolment::ControllerJoin;
use pilothouse_console::config_layers::quoted;
use pilothouse_console::files::new_config::{absolute, beside, refuse_existing, write_new};
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_controller::config::{ControllerConfig, ControllerFile, ListenFile};
use pilothouse_domain::principal::{Principal, Role};
use pilothouse_domain::text::shell_word;
use pilothouse_tls::ControllerTlsFile;
use pilothouse_tls::authority::write_certificates;
use pilothouse_tls::connections::config::file_names;
use pilothouse_tls::enrolment::identity::{self, Enrolment};

/// File name of the certificate request, next to its key.
const REQUEST: &str = "request.pem";

pub(crate) fn join(asked: &ControllerJoin, console: Console) -> Result<ExitStatus, Failure> {
    let tls_dir = absolute(&asked.tls_dir)?;
    let config_out = match &asked.config_out {
        Some(file) => absolute(file)?,
        None => beside(&tls_dir, "controller.toml")?,
    };
    let file = controller_file(asked, &tls_dir)?;
    let config = file.clone().validate().map_err(|why| {
        Failure::of(why)
            .hint("--peer, --router, --admin and --http must be addresses of this host, as in --peer 10.0.0.4:7001")
    })?;
    refuse_existing(&config_out)?;
    let principal = Principal {
        domain: asked.trust_domain.clone(),
        role: Role::Controller(asked.id),
    };
    // This creates the directory and the key. The key of an earlier attempt is reused.
    let made = match identity::prepare(&tls_dir, &principal).map_err(Failure::of)? {
        Enrolment::Requested(made) => made,
        Enrolment::Complete => {
            let certificate = identity::certificate(&tls_dir);
            return Err(Failure::new(format!(
                "{} already exists: it is that of {principal}",
                certificate.display()
            ))
            .hint("start it with `pilothouse controller run`, or choose another directory with --tls-dir"));
        }
    };
    let request = tls_dir.join(REQUEST);
    write_certificates(&request, &made.request_pem).map_err(Failure::of)?;
    write_new(&config_out, &text(&file))?;
    console.data(&steps(asked, &config, &request, &config_out))?;
    let listen = config.listen;
    if [listen.peer, listen.router, listen.admin]
        .iter()
        .any(|address| address.ip().is_loopback())
    {
        console.note(
            "some of its ports are reachable only from this host: for others, set --peer, --router and --admin, or listen in the file",
        );
    }
    Ok(ExitStatus::Done)
}

fn controller_file(asked: &ControllerJoin, tls_dir: &Path) -> Result<ControllerFile, Failure> {
    Ok(ControllerFile {
        name: Some(asked.name.to_string()),
        data_dir: Some(absolute(&asked.data_dir)?),
        join: Some(true),
        listen: ListenFile {
            peer: asked.peer.clone(),
            router: asked.router.clone(),
            admin: asked.admin.clone(),
            http: asked.http.clone(),
        },
        tls: ControllerTlsFile {
            dir: Some(tls_dir.to_owned()),
            trust_domain: Some(asked.trust_domain.to_string()),
            ..ControllerTlsFile::default()
        },
        ..ControllerFile::default()
    })
}

/// Formats the configuration as TOML with comments. It has no table header, which would capture an appended key.
fn text(file: &ControllerFile) -> String {
    let path = |path: &Option<PathBuf>| path.as_deref().and_then(Path::to_str).map(quoted).unwrap_or_default();
    let ListenFile {
        peer,
        router,
        admin,
        http,
    } = &file.listen;
    let mut listen = String::new();
    for (kind, address) in [("peer", peer), ("router", router), ("admin", admin), ("http", http)] {
        if let Some(address) = address {
            listen += &format!("listen.{kind} = {}\n", quoted(address));
        }
    }
    format!(
        "# Written by `pilothouse controller join`. `pilothouse controller example-config` explains every key.\n\n\
         name = {}\ndata_dir = {}\n# Wait until `pilothouse cluster add`.\njoin = true\n\n{listen}\n\
         # The certificate in it determines the id of the controller.\ntls.dir = {}\ntls.trust_domain = {}\n",
        quoted(file.name.as_deref().unwrap_or_default()),
        path(&file.data_dir),
        path(&file.tls.dir),
        quoted(file.tls.trust_domain.as_deref().unwrap_or_default())
    )
}

fn steps(asked: &ControllerJoin, config: &ControllerConfig, request: &Path, config_out: &Path) -> String {
    let id = asked.id;
    let dir = request.parent().unwrap_or(request);
    let peer = config
        .advertise
        .peer
        .first()
        .map_or_else(|| format!("https://{}", config.listen.peer), |to| to.to_string());
    let peer = shell_word(peer);
    let [certificate, controllers, routers, admins] = [
        file_names::CERTIFICATE,
        file_names::CA_CONTROLLERS,
        file_names::CA_ROUTERS,
        file_names::CA_ADMINS,
    ];
    format!(
        "created a key and a certificate request for controller {id} in {}; the key must stay here\n\n\
         1. on the host with the authority (CA), with a copy of request.pem:\n   \
         pilothouse pki issue --dir CA controller {id} --csr request.pem --out OUT\n   \
         (--with-router-issuer lets it enroll routers; --dns and --ip add its names for HTTP clients)\n\
         2. copy from OUT to {}:\n   {certificate} {controllers} {routers} {admins}\n   \
         (and {} and {}, if they exist)\n\
         3. on this host:\n   pilothouse controller run --config {}\n\
         4. as an operator of the cluster:\n   pilothouse cluster add --peer {peer}\n   \
         (id {id} must never have been used: `pilothouse cluster status` shows the next free one)\n",
        dir.display(),
        dir.display(),
        file_names::ROUTER_ISSUER,
        file_names::ROUTER_ISSUER_KEY,
        shell_word(config_out.display())
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_console::config_layers::{Layers, load};

    #[test]
    fn written_configuration_loads_with_the_same_values() {
        let folder = tempfile::tempdir().unwrap();
        let asked = ControllerJoin {
            id: "4".parse().unwrap(),
            name: "controller-4".parse().unwrap(),
            trust_domain: "example.org".parse().unwrap(),
            data_dir: folder.path().join("d"),
            tls_dir: folder.path().join("t"),
            peer: Some("10.0.0.4:7001".into()),
            router: None,
            admin: None,
            http: None,
            config_out: None,
        };
        let file = controller_file(&asked, &asked.tls_dir).unwrap();
        let path = folder.path().join("c.toml");
        write_new(&path, &text(&file)).unwrap();
        let read = load::<ControllerFile>(&Layers {
            file: Some(path.clone()),
            ..Layers::default()
        })
        .unwrap()
        .written;
        let meant = file.validate().unwrap();
        assert_eq!(read.validate().unwrap(), meant);
        let steps = steps(&asked, &meant, &asked.tls_dir.join(REQUEST), &path);
        assert!(steps.contains("cluster add --peer https://10.0.0.4:7001\n"), "{steps}");
    }
}
