//! Loads and validates the configuration of a daemon. Errors name the file and line, variable or flag of each value.

use std::path::PathBuf;

use super::moved_home::MovedHome;
use crate::config_layers::{FlagValue, Layers, MergedConfig, Origin, Origins, RawConfig, load, variables};
use crate::host::host_daemons;
use crate::output::failure::Failure;
use pilothouse_ops::config::{InvalidConfig, Problem};

/// The raw configuration of a daemon, which can be validated.
pub trait Daemon: RawConfig {
    type Config;
    /// `controller` or `router`.
    const ROLE: &str;

    fn resolve(self) -> Result<Self::Config, InvalidConfig>;
}

/// Loads all layers: defaults, file, environment and flags. If a router's home was moved, the paths in that home
/// replace configured ones that lead nowhere.
pub fn layered<T: RawConfig>(file: Option<PathBuf>, flags: Vec<FlagValue>) -> Result<MergedConfig<T>, Failure> {
    let mut layers = Layers {
        file,
        environment: variables()?,
        flags,
    };
    let loaded = load(&layers)?;
    let Some(moved) = find_move(&layers, &loaded) else {
        return Ok(loaded);
    };
    layers.flags.extend(moved.fallbacks());
    Ok(load(&layers)?)
}

/// How the daemon's home differs from the paths in its configuration. It is `None` if they agree, and also if the
/// configuration cannot be loaded; [`layered`] reports that error.
pub fn moved_home<T: RawConfig>(file: Option<PathBuf>, flags: Vec<FlagValue>) -> Option<MovedHome> {
    let layers = Layers {
        file: file.filter(|file| file.is_file()),
        environment: variables().ok()?,
        flags,
    };
    find_move(&layers, &load::<T>(&layers).ok()?)
}

fn find_move<T>(layers: &Layers, loaded: &MergedConfig<T>) -> Option<MovedHome> {
    // A move makes the caller load the file again, and a pipe can be read only once.
    let file = layers.file.as_deref().filter(|file| file.is_file())?;
    MovedHome::find(file, &loaded.settings)
}

/// Loads all layers, and validates the result.
pub fn configured<T: Daemon>(file: Option<PathBuf>, flags: Vec<FlagValue>) -> Result<T::Config, Failure> {
    let has_no_source = file.is_none() && flags.is_empty() && variables()?.is_empty();
    let config = validated(layered::<T>(file, flags)?);
    if has_no_source {
        return config.map_err(|failure| failure.or_advice(host_daemons::without_settings(&[T::ROLE])));
    }
    config
}

pub fn validated<T: Daemon>(loaded: MergedConfig<T>) -> Result<T::Config, Failure> {
    let MergedConfig { written, origins, .. } = loaded;
    written
        .resolve()
        .map_err(|invalid| refused(&invalid.problems, &origins))
}

fn refused(problems: &[Problem], origins: &Origins) -> Failure {
    let mut message = String::from("the configuration is invalid");
    for Problem { key, reason, remedy } in problems {
        let place = match (origins.of(key), origins.overriding(key)) {
            (Origin::Default, _) => String::new(),
            (written @ Origin::File(..), Some(upper)) => format!(" ({written}, merged with the {upper})"),
            (written, _) => format!(" ({written})"),
        };
        message.push_str(&format!("\n  {key}{place}: {reason}\n    {remedy}"));
    }
    Failure::new(message).hint("`pilothouse config show --origin` prints all values with their sources")
}
