//! Names, ports, paths and configuration files of a demo. Pure functions.
//!
//! The demo numbers its controllers and its routers from 1. The ids of the founders equal their numbers. A *child* is a
//! controller or router process of the demo.
//!
//! Terms: founder in `guide/concepts.md`.

use std::path::{Path, PathBuf};

use pilothouse_console::config_layers::quoted;

use pilothouse_domain::endpoint::{Endpoint, Scheme};

/// Largest number of controllers. With more, and those that the tour adds, their ports would overlap those of routers.
pub(crate) const CONTROLLERS_MAX: u16 = 45;
/// Largest number of routers. With more, their ports could exceed 32767 and be used by the system for clients.
pub(crate) const ROUTERS_MAX: u16 = 200;
/// End of the base ports, exclusive. It keeps all ports of the demo below those that the system uses for clients.
pub(crate) const BASE_PORT_END: u16 = 32_000;
/// Lowest base port. Lower ports are reserved for the system.
pub(crate) const BASE_PORT_MIN: u16 = 1_024;
/// Distance between the ports of two consecutive controllers.
const CONTROLLER_STRIDE: u16 = 10;
/// Difference between the base port and the ports of routers.
const ROUTERS_OFFSET: u16 = 500;

/// Names of folders that do not belong to one child.
pub(crate) mod names {
    pub(crate) const AUTHORITY: &str = "ca";
    /// The certificate authority until it is complete.
    pub(crate) const UNFINISHED_AUTHORITY: &str = "ca.new";
    /// Certificate and configuration of the operator.
    pub(crate) const ADMIN: &str = "admin";
    /// The router without guards in the incident scenario; also its id.
    pub(crate) const UNGUARDED: &str = "router-1.3.1";
    /// Automatic snapshots of controllers.
    pub(crate) const BACKUPS: &str = "backups";
    /// The scripts that the demo suggests.
    pub(crate) const TRIALS: &str = "try";
    /// The file with the table of all ports.
    pub(crate) const PORTS: &str = "ports.txt";
}

/// The folder, ports and number of processes of a demo.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Layout {
    /// Absolute path of the folder with all files.
    pub(crate) folder: PathBuf,
    /// All ports are offsets from this one.
    pub(crate) base_port: u16,
    /// Number of controllers that form the cluster.
    pub(crate) controllers: u16,
    /// Number of controllers that have their own ports. A controller with a higher number reuses the ports of an
    /// earlier one that was removed.
    pub(crate) places: u16,
    pub(crate) routers: u16,
    /// Whether to use TLS.
    pub(crate) secure: bool,
}

/// A process that the demo starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Unit {
    /// A controller, by number from 1.
    Controller(u16),
    /// A router, by number from 1.
    Router(u16),
}

impl std::fmt::Display for Unit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Controller(number) => write!(f, "controller-{number}"),
            Self::Router(number) => write!(f, "router-{number}"),
        }
    }
}

impl Unit {
    /// The subcommand that starts it.
    pub(crate) const fn command(self) -> &'static str {
        match self {
            Self::Controller(_) => "controller",
            Self::Router(_) => "router",
        }
    }
}

/// The ports of one controller: for other controllers, for routers, for admin calls, and for HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ports {
    pub(crate) peer: u16,
    pub(crate) router: u16,
    pub(crate) admin: u16,
    pub(crate) http: u16,
}

/// How a controller becomes a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entry {
    /// It forms the cluster with the other controllers of the layout.
    Founds,
    /// It waits to be added.
    Joins,
}

/// The settings of a router that the tour and the scenarios vary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RouterChoice {
    /// Numbers of the controllers that are its seeds, which are the addresses in the router's own configuration.
    pub(crate) seeds: Vec<u16>,
    /// Number of controllers to which the router keeps a connection open.
    pub(crate) sessions: usize,
}

impl Layout {
    /// Numbers of the controllers that form the cluster.
    pub(crate) fn founders(&self) -> impl Iterator<Item = u16> + use<> {
        1..=self.controllers
    }

    /// All children that run from the start, controllers first.
    pub(crate) fn units(&self) -> Vec<Unit> {
        let routers = (1..=self.routers).map(Unit::Router);
        self.founders().map(Unit::Controller).chain(routers).collect()
    }

    /// The ports of the controller with this number. Numbers above `places` wrap around.
    pub(crate) const fn ports(&self, number: u16) -> Ports {
        let place = (number - 1) % self.places + 1;
        let first = self.base_port + CONTROLLER_STRIDE * place;
        Ports {
            peer: first,
            router: first + 1,
            admin: first + 2,
            http: first + 3,
        }
    }

    pub(crate) const fn router_http(&self, number: u16) -> u16 {
        self.base_port + ROUTERS_OFFSET + number
    }

    /// The port at which router 1 forwards to the controllers' HTTP ports.
    pub(crate) const fn forwarder(&self) -> u16 {
        self.base_port + ROUTERS_OFFSET
    }

    /// The TOML to append to a child's configuration for the demo's service `web`, whose servers are the controllers'
    /// own HTTP ports. A controller announces its port and checks `/readyz`. Router 1 forwards to the service, and the
    /// other routers get nothing.
    pub(crate) fn service_table(&self, unit: Unit) -> String {
        match unit {
            Unit::Controller(number) => {
                let ca = self
                    .tls_of(unit)
                    .join(pilothouse_tls::connections::config::file_names::CA_CONTROLLERS);
                let check = if self.secure {
                    format!(
                        "url = \"https://{{address}}/readyz\", ca = {}",
                        quoted(ca.to_string_lossy())
                    )
                } else {
                    "url = \"http://{address}/readyz\"".to_owned()
                };
                let port = self.ports(number).http;
                format!("\n[services]\nweb = [\"127.0.0.1:{port}\"]\n\n[checks]\nweb = {{ {check} }}\n")
            }
            Unit::Router(1) => format!(
                "\n[[output.forward]]\nservice = \"web\"\nlisten = \"127.0.0.1:{}\"\n",
                self.forwarder()
            ),
            Unit::Router(_) => String::new(),
        }
    }

    pub(crate) fn all_ports(&self) -> Vec<u16> {
        let controllers = (1..=self.places).map(|number| self.ports(number));
        let routers = (1..=self.routers).map(|number| self.router_http(number));
        controllers
            .flat_map(|ports| [ports.peer, ports.router, ports.admin, ports.http])
            .chain((self.routers > 0).then_some(self.forwarder()))
            .chain(routers)
            .collect()
    }

    pub(crate) fn folder_of(&self, unit: Unit) -> PathBuf {
        self.folder.join(unit.to_string())
    }

    pub(crate) fn config_of(&self, unit: Unit) -> PathBuf {
        self.folder_of(unit).join("config.toml")
    }

    pub(crate) fn data_of(&self, unit: Unit) -> PathBuf {
        self.folder_of(unit).join("data")
    }

    /// Path of a child's pid file, which exists while it runs.
    pub(crate) fn pid_file_of(&self, unit: Unit) -> PathBuf {
        self.folder_of(unit).join("pid")
    }

    pub(crate) fn log_of(&self, unit: Unit) -> PathBuf {
        self.folder_of(unit).join("log")
    }

    pub(crate) fn tls_of(&self, unit: Unit) -> PathBuf {
        self.folder_of(unit).join("tls")
    }

    pub(crate) fn backups(&self) -> PathBuf {
        self.folder.join(names::BACKUPS)
    }

    pub(crate) fn authority(&self) -> PathBuf {
        self.folder.join(names::AUTHORITY)
    }

    pub(crate) fn unfinished_authority(&self) -> PathBuf {
        self.folder.join(names::UNFINISHED_AUTHORITY)
    }

    pub(crate) fn admin_tls(&self) -> PathBuf {
        self.folder.join(names::ADMIN).join("tls")
    }

    pub(crate) fn client_config_path(&self) -> PathBuf {
        self.folder.join(names::ADMIN).join("client.toml")
    }

    pub(crate) const fn scheme(&self) -> Scheme {
        if self.secure { Scheme::Tls } else { Scheme::Plain }
    }

    pub(crate) fn endpoint(&self, port: u16) -> Endpoint {
        let text = format!("{}://127.0.0.1:{port}", self.scheme().as_str());
        text.parse()
            .expect("a loopback address with a port above 0 is an endpoint")
    }

    /// The `[tls]` table of a configuration with the certificate in `dir`.
    fn tls_table(&self, dir: &Path) -> String {
        if self.secure {
            format!("[tls]\ndir = {}\n", quoted(dir.to_string_lossy()))
        } else {
            "[tls]\ninsecure = true\n".to_owned()
        }
    }

    pub(crate) fn client_config(&self, controllers: impl IntoIterator<Item = u16>) -> String {
        let admin = |number| format!("    \"{}\",\n", self.endpoint(self.ports(number).admin));
        let endpoints: String = controllers.into_iter().map(admin).collect();
        let tls = self.tls_table(&self.admin_tls());
        format!("# Written by `pilothouse demo`, for --config.\nendpoints = [\n{endpoints}]\n\n{tls}")
    }

    pub(crate) fn controller_config(&self, number: u16, entry: Entry) -> String {
        let unit = Unit::Controller(number);
        let ports = self.ports(number);
        let membership = match entry {
            Entry::Joins => "join = true\n".to_owned(),
            Entry::Founds => {
                let mut members = String::new();
                for id in self.founders() {
                    let name = Unit::Controller(id);
                    let peer = self.endpoint(self.ports(id).peer);
                    members += &format!("    {{ id = {id}, name = \"{name}\", peer = \"{peer}\" }},\n");
                }
                format!("id = {number}\ninitial_members = [\n{members}]\n")
            }
        };
        format!(
            "# Written by `pilothouse demo`.\nname = \"{unit}\"\ndata_dir = {data}\n{membership}\n[listen]\n\
             peer = \"127.0.0.1:{}\"\nrouter = \"127.0.0.1:{}\"\nadmin = \"127.0.0.1:{}\"\nhttp = \"127.0.0.1:{}\"\n\n{tls}",
            ports.peer,
            ports.router,
            ports.admin,
            ports.http,
            data = quoted(self.data_of(unit).to_string_lossy()),
            tls = self.tls_table(&self.tls_of(unit)),
        )
    }

    /// Default settings of a router: the founders as seeds, and two sessions.
    pub(crate) fn usual_choice(&self) -> RouterChoice {
        RouterChoice {
            seeds: self.founders().collect(),
            sessions: 2,
        }
    }

    pub(crate) fn router_config(&self, number: u16, choice: &RouterChoice) -> String {
        let unit = Unit::Router(number);
        let seed = |n: &u16| format!("\"{}\"", self.endpoint(self.ports(*n).router));
        let seeds: Vec<String> = choice.seeds.iter().map(seed).collect();
        format!(
            "# Written by `pilothouse demo`.\nid = \"{unit}\"\ndata_dir = {data}\nseeds = [{seeds}]\n\
             sessions = {sessions}\nhttp = \"127.0.0.1:{http}\"\n\n[labels]\ndemo = \"yes\"\n\n[output]\n\
             json_file = {json}\n\n{tls}",
            data = quoted(self.data_of(unit).to_string_lossy()),
            seeds = seeds.join(", "),
            sessions = choice.sessions,
            http = self.router_http(number),
            json = quoted(self.folder_of(unit).join("controllers.json").to_string_lossy()),
            tls = self.tls_table(&self.tls_of(unit)),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use pilothouse_controller::config::{Bootstrap, ControllerFile};
    use pilothouse_tls::TlsConfig;

    fn layout() -> Layout {
        let folder = PathBuf::from("/tmp/a \"quoted\" \\ folder");
        Layout {
            folder,
            base_port: 20_000,
            controllers: 3,
            places: 4,
            routers: 2,
            secure: true,
        }
    }

    #[test]
    fn ports_have_the_documented_offsets() {
        let ports = layout().ports(2);
        assert_eq!(
            (ports.peer, ports.router, ports.admin, ports.http),
            (20_020, 20_021, 20_022, 20_023)
        );
        assert_eq!(layout().router_http(1), 20_501);
        assert_eq!(layout().ports(6), ports, "it reuses the ports of controller 2");
    }

    #[test]
    fn ports_are_unique_and_below_the_ephemeral_range() {
        let (controllers, places) = (CONTROLLERS_MAX, CONTROLLERS_MAX + 4);
        let largest = Layout {
            base_port: BASE_PORT_END - 1,
            controllers,
            places,
            routers: ROUTERS_MAX,
            ..layout()
        };
        let ports = largest.all_ports();
        assert_eq!(ports.iter().collect::<BTreeSet<_>>().len(), ports.len());
        assert!(ports.iter().all(|port| *port < 32_768), "{:?}", ports.iter().max());
    }

    #[test]
    fn a_controllers_configuration_is_valid() {
        let parse = |text: &str| toml_edit::de::from_str::<ControllerFile>(text).unwrap();
        let plain = Layout {
            secure: false,
            ..layout()
        };
        let insecure = parse(&plain.controller_config(2, Entry::Founds)).validate().unwrap();
        assert_eq!(insecure.tls, TlsConfig::Insecure { off_loopback: false });
        let founder = parse(&layout().controller_config(2, Entry::Founds)).validate().unwrap();
        let TlsConfig::Files(files) = &founder.tls else {
            panic!("plain text")
        };
        assert!(files.key.starts_with(layout().tls_of(Unit::Controller(2))), "{files:?}");
        assert_eq!(founder.name.as_str(), "controller-2");
        assert_eq!(founder.data_dir, layout().data_of(Unit::Controller(2)));
        assert_eq!(founder.listen.http.port(), 20_023);
        assert!(matches!(&founder.bootstrap, Bootstrap::Found { id, members } if id.get() == 2 && members.len() == 3));
        let joiner = parse(&layout().controller_config(4, Entry::Joins)).validate().unwrap();
        assert_eq!(joiner.bootstrap, Bootstrap::Join);
    }
}
