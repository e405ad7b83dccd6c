//! `router render`: prints what a template makes of the saved list.

use pilothouse_console::output::console::Console;
use pilothouse_console::output::failure::Failure;
use pilothouse_router::config::{RouterConfig, TemplateSource};
use pilothouse_router::list_store::inspect;
use pilothouse_router::outputs;

/// Prints one template, or all that are configured. It writes nothing and runs no command.
pub(crate) async fn render(
    source: Option<TemplateSource>,
    config: &RouterConfig,
    console: Console,
) -> Result<(), Failure> {
    let sources: Vec<_> = match source {
        Some(source) => vec![source],
        None => config
            .output
            .template
            .iter()
            .map(|template| template.source.clone())
            .collect(),
    };
    if sources.is_empty() {
        return Err(Failure::usage("no template is configured").hint("name one, as in `router render builtin:nginx`"));
    }
    let saved = config
        .data_dir
        .exists()
        .then(|| inspect(&config.data_dir))
        .transpose()
        .map_err(Failure::of)?;
    let Some(held) = saved.as_ref().and_then(|saved| saved.in_use()) else {
        let reason = format!("{} has no saved list", config.data_dir.display());
        return Err(Failure::new(reason).hint("start the router once with `pilothouse router run`"));
    };
    // This is the view of the list that the outputs of a router in this zone get.
    let list = held.for_data_plane(config.zone.as_ref());
    for source in &sources {
        if sources.len() > 1 {
            console.note(&format!("==> {source}"));
        }
        console.data(&outputs::resolve_and_render(source, &list).await.map_err(Failure::of)?)?;
    }
    Ok(())
}
