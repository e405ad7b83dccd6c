//! Compiles the protocol buffers without protoc: protox parses them in this process.

use prost_build::{Config, Service, ServiceGenerator};
use protox::prost_reflect::{DescriptorPool, Kind, MessageDescriptor};

/// Messages that the HTTP API and `-o json` show with the field names of the protocol.
const AS_JSON: &str = "admin.v1.StatusResponse admin.v1.View admin.v1.VoterSet admin.v1.MemberStatus admin.v1.Transfer \
    admin.v1.ListRoutersResponse admin.v1.RouterStatus admin.v1.RouterSummary admin.v1.RouterGroup admin.v1.ChangePlan \
    admin.v1.TokenStatus admin.v1.Inspection admin.v1.Probe admin.v1.Certificate admin.v1.EventsResponse admin.v1.Event \
    admin.v1.NotAsked router.v1.ReportedEvent router.v1.Fact router.v1.Diagnosis router.v1.Candidate \
    router.v1.Service admin.v1.RouterCertificate admin.v1.ServiceStatus admin.v1.AddressStatus \
    router.v1.ForwardedAddress admin.v1.Definition admin.v1.StoredCheck admin.v1.AddressTrial";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // `schemas` links to `proto/`, so that the packaged crate contains these files.
    let sources =
        ["router", "admin", "peer", "relay", "store", "enrolment"].map(|name| format!("schemas/{name}.proto"));
    for source in &sources {
        println!("cargo::rerun-if-changed={source}");
    }
    // `lib.rs` includes the descriptors for gRPC reflection, and `elements.rs` includes the schemas.
    let descriptors = protox::compile(&sources, ["schemas"])?;
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), prost_bytes(&descriptors))?;
    let pool = DescriptorPool::from_file_descriptor_set(descriptors.clone())?;
    let messages = pool.all_messages().filter(|message| !message.is_map_entry());
    std::fs::write(out.join("schemas.rs"), messages.map(schema).collect::<String>())?;
    let services = tonic_prost_build::configure().codec_path("crate::codec::Codec");
    let mut config = Config::new();
    config.service_generator(Box::new(Services {
        clients: services.clone().build_server(false).service_generator(),
        servers: services.build_client(false).service_generator(),
    }));
    let mut builder = tonic_prost_build::configure().build_client(false).build_server(false);
    for name in AS_JSON.split_whitespace() {
        builder = builder.message_attribute(format!(".pilothouse.{name}"), "#[derive(serde::Serialize)]");
    }
    builder
        // JSON has the id as text, not as bytes.
        .field_attribute(".pilothouse.admin.v1.StatusResponse.cluster_id", "#[serde(skip)]")
        .field_attribute(".pilothouse.admin.v1.RouterSummary.drain", "#[serde(skip)]")
        .field_attribute(
            ".pilothouse.admin.v1.StatusResponse.founding_obstacle",
            "#[serde(skip)]",
        )
        .field_attribute(".pilothouse.admin.v1.StatusResponse.used_ids", "#[serde(skip)]")
        // Deterministic encoding: canonical bytes may not depend on a hash map's order.
        .btree_map(".")
        .bytes(".pilothouse.router.v1.ListUpdate.list")
        .bytes(".pilothouse.router.v1.Endorsement")
        .bytes(".pilothouse.peer.v1.AppendRequest.entries")
        // These messages contain secrets, which must not be printed by accident.
        .skip_debug([
            ".pilothouse.enrolment.v1.EnrollRequest",
            ".pilothouse.enrolment.v1.JoinToken",
            ".pilothouse.admin.v1.CreateTokenResponse",
            ".pilothouse.admin.v1.InstallCertificatesRequest",
        ])
        .compile_fds_with_config(descriptors, config)?;
    Ok(())
}

/// Generates tonic's clients and servers. The server of `WatchRouters` sends messages that are already encoded, because
/// many consumers get the same one.
struct Services {
    clients: Box<dyn ServiceGenerator>,
    servers: Box<dyn ServiceGenerator>,
}

impl ServiceGenerator for Services {
    fn generate(&mut self, mut service: Service, code: &mut String) {
        self.clients.generate(service.clone(), code);
        for method in &mut service.methods {
            if method.proto_name == "WatchRouters" {
                method.output_type = "crate::encoded::Encoded".to_owned();
            }
        }
        self.servers.generate(service, code);
    }
}

/// Implements `elements::Schema` for a message.
fn schema(message: MessageDescriptor) -> String {
    let limit = match message.package_name() {
        // Requests are small, and responses grow with the fleet.
        "pilothouse.admin.v1" => "usize::MAX",
        "pilothouse.relay.v1" => "RELAYED_ELEMENTS_MAX",
        _ => "ELEMENTS_MAX",
    };
    let name = rust_path(&message);
    let mut arms = String::new();
    for field in message.fields().filter(|field| !field.is_map()) {
        let nested = match field.kind() {
            Kind::Message(inner) => format!("Some(<{} as Schema>::field)", rust_path(&inner)),
            Kind::String | Kind::Bytes if field.is_list() => "None".to_owned(),
            _ => continue,
        };
        arms += &format!(
            "{} => Field {{ is_counted: {}, nested: {nested} }},\n",
            field.number(),
            field.is_list()
        );
    }
    format!(
        "impl Schema for {name} {{
            const LIMIT: usize = {limit};
            fn field(number: u32) -> Field {{
                match number {{ {arms} _ => Field {{ is_counted: false, nested: None }} }}
            }}
        }}\n"
    )
}

/// The path of a message's generated type.
fn rust_path(message: &MessageDescriptor) -> String {
    message
        .full_name()
        .replacen("pilothouse", "crate", 1)
        .replace('.', "::")
}

fn prost_bytes(descriptors: &impl prost::Message) -> Vec<u8> {
    descriptors.encode_to_vec()
}
