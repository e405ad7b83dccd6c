//! `./register`: makes one `Register` call, and shows it as grpcurl would.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use super::{MANUAL_ROUTER, security_flags};
use crate::demo::credentials;
use crate::demo::layout::{Layout, Unit};
use crate::demo::prober::channel;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_domain::text::shell_word;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_proto::router::{RegisterRequest, RegisterResponse};

pub(super) const PURPOSE: &str = "Registers a router over gRPC, and prints the same call for grpcurl.";
const METHOD: &str = "pilothouse.router.v1.RouterControl/Register";

/// Makes the call, and prints it. Only the answer goes to stdout, so that a program can read it as JSON.
pub(super) async fn run(layout: &Layout, console: Console) -> Result<(), Failure> {
    let request = RegisterRequest {
        router_id: MANUAL_ROUTER.to_owned(),
        software_version: "1.0".to_owned(),
        // A real router draws these bytes at each start. With fixed bytes, a second call shows that nothing changes.
        boot_id: (1..=16).collect(),
        sequence: 1,
        ..RegisterRequest::default()
    };
    let json = request_json(&request);
    console.note(&format!("The request to {METHOD}:\n{json}\n"));
    let (number, response) = call_any_controller(layout, &request).await?;
    console.note(&format!("The answer of {}:", Unit::Controller(number)));
    console.data(&response_json(&response))?;
    console.note(&format!(
        "\n`./pilothouse routers list` now shows {MANUAL_ROUTER}. The same call with grpcurl:\n{}",
        grpcurl_command(layout, number, &json)
    ));
    Ok(())
}

/// Tries each controller, because the user may have killed one. Returns the number of the controller that answered.
async fn call_any_controller(layout: &Layout, request: &RegisterRequest) -> Result<(u16, RegisterResponse), Failure> {
    let security = credentials::of_router(layout, MANUAL_ROUTER)?;
    let mut reasons = String::new();
    for number in layout.founders() {
        let endpoint = layout.endpoint(layout.ports(number).router);
        let mut client = RouterControlClient::new(channel(endpoint, security.clone()));
        match client.register(request.clone()).await {
            Ok(response) => return Ok((number, response.into_inner())),
            Err(status) => reasons += &format!("\n  {}: {}", Unit::Controller(number), status.message()),
        }
    }
    Err(
        Failure::new(format!("no controller has registered the router:{reasons}"))
            .hint("a registration needs a majority of the controllers; `./pilothouse cluster status` shows them"),
    )
}

fn request_json(request: &RegisterRequest) -> String {
    format!(
        "{{\"router_id\": \"{}\", \"software_version\": \"{}\",\n \"boot_id\": \"{}\", \"sequence\": {}}}",
        request.router_id,
        request.software_version,
        BASE64_STANDARD.encode(&request.boot_id),
        request.sequence
    )
}

fn response_json(response: &RegisterResponse) -> String {
    format!(
        "{{\n  \"effect\": \"{}\",\n  \"clusterId\": \"{}\"\n}}\n",
        response.effect().as_str_name(),
        BASE64_STANDARD.encode(&response.cluster_id)
    )
}

fn grpcurl_command(layout: &Layout, number: u16, json: &str) -> String {
    let flags = security_flags(layout);
    let json = json.replace('\n', "\n      ");
    let port = layout.ports(number).router;
    let command = format!("grpcurl {flags} \\\n  -d '{json}' \\\n  127.0.0.1:{port} {METHOD}");
    if !layout.secure {
        return command;
    }
    let certificates = shell_word(credentials::folder_of_router(layout, MANUAL_ROUTER).display());
    format!("(cd {certificates} &&\n{command})")
}
