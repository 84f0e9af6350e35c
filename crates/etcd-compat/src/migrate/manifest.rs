//! [`Container`]: the command line of etcd in a pod's manifest, with paths as the host sees them.

use std::{ffi::OsString, path::Path, time::Duration};

use yaml_rust2::{Event, Yaml, YamlLoader, parser::Parser};

use crate::file;

/// The way in which a member is started.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Container {
    pub(super) arguments: Vec<OsString>,
    pub(super) environment: Vec<(OsString, OsString)>,
    /// The time after which the startup probe has the container restarted.
    pub(super) startup_limit: Option<Duration>,
    /// Whether the image chooses the user.
    pub(super) lacks_user: bool,
}

fn items(list: &Yaml) -> &[Yaml] {
    list.as_vec().map_or(&[], |it| it)
}

fn text(value: &Yaml) -> Option<String> {
    value.as_str().map(str::to_owned).or_else(|| Some(value.as_i64()?.to_string()))
}

impl Container {
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        let text = file::read_text(path).map_err(|error| error.message)?;
        Self::parse(&text).map_err(|problem| format!("{}: {problem}", path.display()))
    }

    fn parse(yaml: &str) -> Result<Self, String> {
        let documents = load(&kv_formats::yaml::indent_closing_brackets(yaml))?;
        let (pod, container, words) = documents
            .iter()
            .flat_map(|it| {
                items(&it["spec"]["containers"])
                    .iter()
                    .map(move |container| (&it["spec"], container))
            })
            .find_map(|(pod, container)| {
                let mut words = items(&container["command"])
                    .iter()
                    .chain(items(&container["args"]))
                    .filter_map(text);
                Path::new(&words.next()?).ends_with("etcd").then_some((pod, container, words))
            })
            .ok_or(
                "no container of a pod runs etcd directly: pass etcd's flags after `--` instead",
            )?;
        let mut variables = Vec::new();
        for variable in items(&container["env"]) {
            let name = text(&variable["name"]).unwrap_or_default();
            match text(&variable["value"]) {
                Some(value) => variables.push((name, expand(value, &variables)?)),
                None if name.starts_with("ETCD_") && !variable["valueFrom"].is_badvalue() => {
                    return Err(unknown(&name));
                }
                None => {}
            }
        }
        if !items(&container["envFrom"]).is_empty() {
            return Err(unknown("envFrom"));
        }
        let on_host = |word: String| match word.split_once('=') {
            Some((flag, value)) => format!("{flag}={}", host_path(pod, container, value)).into(),
            None => OsString::from(host_path(pod, container, &word)),
        };
        let probe = &container["startupProbe"];
        let number = |name: &str, default| probe[name].as_i64().map_or(default, i64::unsigned_abs);
        let seconds = number("periodSeconds", 10).saturating_mul(number("failureThreshold", 3));
        let seconds = seconds.saturating_add(number("initialDelaySeconds", 0));
        Ok(Self {
            arguments: words
                .map(|word| expand(word, &variables).map(on_host))
                .collect::<Result<_, _>>()?,
            environment: variables
                .into_iter()
                .map(|(name, value)| (name.into(), on_host(value)))
                .collect(),
            startup_limit: (!probe.is_badvalue()).then(|| Duration::from_secs(seconds)),
            lacks_user: [pod, container]
                .iter()
                .all(|it| it["securityContext"]["runAsUser"].is_badvalue()),
        })
    }
}

/// Builds the documents, unless aliases or nesting would let a small file exhaust the memory or the stack.
fn load(yaml: &str) -> Result<Vec<Yaml>, String> {
    const DEPTH_MAX: i32 = 64;
    let (mut parser, mut depth) = (Parser::new_from_str(yaml), 0);
    loop {
        let (event, at) = parser.next_token().map_err(|error| error.to_string())?;
        depth += i32::from(matches!(event, Event::MappingStart(..) | Event::SequenceStart(..)));
        depth -= i32::from(matches!(event, Event::MappingEnd | Event::SequenceEnd));
        if depth > DEPTH_MAX || matches!(event, Event::Alias(_)) {
            return Err(format!(
                "line {}: YAML aliases and deep nesting are not supported",
                at.line()
            ));
        }
        if event == Event::StreamEnd {
            return YamlLoader::load_from_str(yaml).map_err(|error| error.to_string());
        }
    }
}

fn unknown(name: &str) -> String {
    format!("only the kubelet knows the value of {name}: pass etcd's flags after `--` instead")
}

/// Replaces each `$(NAME)`.
fn expand(word: String, variables: &[(String, String)]) -> Result<String, String> {
    /// Linux rejects a longer argument.
    const BYTES_MAX: usize = 128 << 10;
    let (mut expanded, mut rest) = (String::new(), word.as_str());
    while let Some((before, reference)) = rest.split_once("$(")
        && let Some((name, after)) = reference.split_once(')')
    {
        let (_, value) = variables.iter().rfind(|it| it.0 == name).ok_or_else(|| unknown(name))?;
        expanded.extend([before, value]);
        rest = after;
        if expanded.len() > BYTES_MAX {
            return Err(format!("$({name}) makes a value longer than 128 KiB"));
        }
    }
    Ok(expanded + rest)
}

/// Translates `value` if it is a path in a `hostPath` volume.
fn host_path(pod: &Yaml, container: &Yaml, value: &str) -> String {
    let candidates = items(&container["volumeMounts"]).iter().filter_map(|mount| {
        let rest = Path::new(value).strip_prefix(mount["mountPath"].as_str()?).ok()?;
        let volume = items(&pod["volumes"]).iter().find(|it| it["name"] == mount["name"])?;
        let mut path = Path::new(volume["hostPath"]["path"].as_str()?).to_owned();
        path.extend(mount["subPath"].as_str());
        path.extend(rest);
        Some((rest.as_os_str().len(), path))
    });
    candidates.min().map_or_else(|| value.to_owned(), |(_, path)| path.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const POD: &str = "
spec:
  containers:
  - command: [backup]
  - command: [/usr/local/bin/etcd, --data-dir=/data, --name, $(HOST)-1]
    args: [--cert-file=/data/pki/a.crt, --wal-dir=/database]
    env: [{name: HOST, value: a}, {name: IP, valueFrom: {}}]
    startupProbe: {failureThreshold: 24, initialDelaySeconds: 10}
    volumeMounts: [{name: d, mountPath: /data}, {name: p, mountPath: /data/pki}]
  volumes: [{name: d, hostPath: {path: /srv}}, {name: p, hostPath: {path: /etc/pki}}]
";

    #[test]
    fn resolves_variables_and_volumes() {
        let arguments = "--data-dir=/srv --name a-1 --cert-file=/etc/pki/a.crt --wal-dir=/database";
        let expected = Ok(Container {
            arguments: arguments.split(' ').map(OsString::from).collect(),
            environment: vec![("HOST".into(), "a".into())],
            startup_limit: Some(Duration::from_secs(250)),
            lacks_user: true,
        });
        assert_eq!(Container::parse(POD), expected);
        assert_eq!(Container::parse(&POD.replace('\n', "\r\n")), expected);
    }

    #[test]
    fn rejects_a_command_line_that_it_cannot_know() {
        for (yaml, reason) in [
            (POD.replace("$(HOST)", "$(IP)"), "the value of IP"),
            (POD.replace("name: IP", "name: ETCD_NAME"), "the value of ETCD_NAME"),
            (POD.replace("/usr/local/bin/etcd", "sh"), "runs etcd directly"),
            ("a: &a [1]\nb: *a".to_owned(), "line 2"),
            ("- ".repeat(10_000), "deep nesting"),
        ] {
            let error = Container::parse(&yaml).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
