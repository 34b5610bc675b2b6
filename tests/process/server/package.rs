//! The files of a release: what `bin/package` makes, and what an operator gets from it.

use crate::support::node::{path, program};
use serde_json::Value;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use yaml_rust2::{Yaml, YamlLoader};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The output of a command that must succeed. `None` if the program is not installed.
fn output(program: impl AsRef<Path>, arguments: &[&str]) -> Option<String> {
    let program = program.as_ref();
    let Ok(output) = Command::new(program).args(arguments).current_dir(ROOT).output() else {
        println!("skipped: {} is not installed", program.display());
        return None;
    };
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8(text).unwrap();
    assert!(output.status.success(), "{} {arguments:?}: {text}", program.display());
    Some(text)
}

/// Makes a release and returns its folder. A few bytes stand for the program and call it, because
/// the one of the tests is large.
fn release(name: &str) -> Option<PathBuf> {
    let folder = path(name);
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).unwrap();
    let stand_in = folder.join("stand-in");
    fs::write(&stand_in, format!("#!/bin/sh\nexec {} \"$@\"\n", env!("CARGO_BIN_EXE_ringcached")))
        .unwrap();
    fs::set_permissions(&stand_in, Permissions::from_mode(0o755)).unwrap();
    output("dpkg-deb", &["--version"])?;
    output("python3", &["--version"])?;
    let script = Path::new(ROOT).join("bin/package");
    let stand_in = stand_in.to_str().unwrap();
    let to = folder.to_str().unwrap();
    output(script, &["--program", stand_in, "--output", to])?;
    Some(folder)
}

#[test]
fn a_release_has_all_its_parts() {
    let Some(folder) = release("release") else { return };
    let version = env!("CARGO_PKG_VERSION");
    let name = format!("ringcached-{version}-x86_64-linux");
    let sums =
        Command::new("sha256sum").args(["--check", "SHA256SUMS"]).current_dir(&folder).output();
    let sums = String::from_utf8(sums.unwrap().stdout).unwrap();
    assert_eq!(sums.matches(": OK\n").count(), 4, "{sums}");

    let archive = folder.join(format!("{name}.tar.gz"));
    let files = output("tar", &["-tzf", archive.to_str().unwrap()]).unwrap();
    for file in ["README.md", "ringcached", "ringcached.service", "ringcached.toml", "LICENSE-MIT"]
    {
        assert!(files.contains(&format!("{name}/{file}\n")), "{file}: {files}");
    }

    let bill = fs::read_to_string(folder.join(format!("{name}.cdx.json"))).unwrap();
    let bill: Value = serde_json::from_str(&bill).unwrap();
    let crates: Vec<&str> = bill["components"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["name"].as_str().unwrap())
        .collect();
    assert!(crates.contains(&"tokio") && crates.contains(&"ring"), "{crates:?}");
    assert!(!crates.contains(&"proptest") && !crates.contains(&"anchorhash"), "{crates:?}");

    // Equal sources give equal files.
    let again = release("release-again").unwrap();
    let package = format!("ringcached_{version}_amd64.deb");
    for file in [format!("{name}.tar.gz"), package] {
        assert!(fs::read(folder.join(&file)).unwrap().len() > 1000);
        // The stand-in names its own folder nowhere, so nothing differs.
        assert_eq!(
            fs::read(folder.join(&file)).unwrap(),
            fs::read(again.join(&file)).unwrap(),
            "{file}"
        );
    }
}

#[test]
fn the_debian_package_can_be_configured_and_run() {
    let Some(folder) = release("debian") else { return };
    let package = folder.join(format!("ringcached_{}_amd64.deb", env!("CARGO_PKG_VERSION")));
    let package = package.to_str().unwrap();
    let root = folder.join("root");
    output("dpkg-deb", &["--extract", package, root.to_str().unwrap()]);
    output("dpkg-deb", &["--control", package, folder.join("control").to_str().unwrap()]);
    assert!(!folder.join("control/conffiles").exists(), "upgrades would ask about edits");
    for script in ["postinst", "prerm", "postrm"] {
        // A call that has nothing to do.
        output(folder.join("control").join(script), &["abort-upgrade"]);
    }

    configure(&folder);
    let options = root.join("etc/ringcached/ringcached.toml");
    let memory = root.join("var/lib/ringcached").display().to_string();
    let text = fs::read_to_string(&options).unwrap().replace("/var/lib/ringcached", &memory);
    fs::write(&options, &text).unwrap();
    check_options(&options);
    // As for a cluster, at addresses that this machine has.
    let text = text.replace("10.0.0.", "127.0.0.");
    let secret = crate::support::node::secret_file("debian").display().to_string();
    let text = text.replace("/etc/ringcached/secret", &secret);
    // Options that are off have no space after their mark, and explanations have one.
    let on = |line: &str| {
        line.strip_prefix('#').filter(|rest| !rest.starts_with(' ')).map(str::to_owned)
    };
    let text: Vec<String> =
        text.lines().map(|line| on(line).unwrap_or_else(|| line.to_owned())).collect();
    let text = text.join("\n");
    assert!(text.contains("\njoin = "), "{text}");
    fs::write(&options, &text).unwrap();
    check_options(&options);
    // As for an upgrade.
    configure(&folder);
    assert_eq!(fs::read_to_string(&options).unwrap(), text);

    let unit = fs::read_to_string(root.join("usr/lib/systemd/system/ringcached.service")).unwrap();
    let program = root.join("usr/bin/ringcached");
    let unit = unit.replace("/usr/bin/ringcached", program.to_str().unwrap());
    let file = folder.join("ringcached.service");
    fs::write(&file, unit).unwrap();
    let file = file.to_str().unwrap();
    let Some(said) = output("systemd-analyze", &["verify", "--man=no", file]) else { return };
    assert_eq!(said, "");
    let said = output("systemd-analyze", &["security", "--offline=true", "--threshold=20", file]);
    assert!(said.unwrap().contains("Overall exposure level"));
}

/// Configures the extracted package like dpkg, on a machine that has the user.
fn configure(folder: &Path) {
    let root = format!("DPKG_ROOT={}", folder.join("root").display());
    let script = folder.join("control/postinst");
    let run = "getent() { :; }; systemctl() { :; }; . \"$0\"";
    output("env", &[&root, "sh", "-c", run, script.to_str().unwrap(), "configure"]);
}

#[track_caller]
fn check_options(file: &Path) {
    let mut command = program("config check");
    let output = command.arg(file).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// The manifest for `kubectl` is what the chart makes.
#[test]
fn the_chart_makes_the_manifest() {
    let version = format!("appVersion: {}\n", env!("CARGO_PKG_VERSION"));
    let chart = fs::read_to_string(Path::new(ROOT).join("docs/deploy/helm/Chart.yaml")).unwrap();
    assert!(chart.contains(&version), "{chart}");
    let manifest = fs::read_to_string(Path::new(ROOT).join("docs/deploy/kubernetes.yaml")).unwrap();
    let command = manifest.lines().find_map(|line| line.strip_prefix("#   helm ")).unwrap();
    let arguments: Vec<&str> = command.split_whitespace().collect();
    let Some(made) = output("helm", &arguments) else { return };
    let objects = |text: &str| YamlLoader::load_from_str(text).unwrap();
    assert!(objects(&made) == objects(&manifest), "make it again: helm {command}");
    output("helm", &["lint", "--strict", "docs/deploy/helm"]);
    let mut command = Command::new("helm");
    command.args(arguments).args(["--set", "options.memory=2048"]).current_dir(ROOT);
    let refused = String::from_utf8(command.output().unwrap().stderr).unwrap();
    assert!(refused.contains("/options/memory"), "the container's limit ignores it: {refused}");
}

/// The loader refuses a chart that writes a key twice.
#[test]
fn the_chart_merges_its_values() {
    let values = path("values.yaml");
    let text = "\
options: { verbose: 2, drain-timeout: 1.5h, strict-quorum: true, disable-cas: false }
service: { ports: [{ port: 11311 }], selector: { pool: a } }
serviceMonitor: { enabled: true, labels: { app.kubernetes.io/name: cache } }
pod:
  automountServiceAccountToken: true
  containers: [{ name: exporter }]
  securityContext: { fsGroup: 5 }
  topologySpreadConstraints: []
  volumes: [{ name: data }]
";
    fs::write(&values, text).unwrap();
    let chart = ["template", "ringcached", "docs/deploy/helm", "--set", "secret=x", "--values"];
    let render = |more: &[&str]| {
        let values = [values.to_str().unwrap()];
        let made = output("helm", &[&chart, &values[..], more].concat())?;
        let objects = YamlLoader::load_from_str(&made).unwrap();
        let set = objects.into_iter().find(|it| it["kind"].as_str() == Some("StatefulSet"));
        Some(set.unwrap()["spec"]["template"]["spec"].clone())
    };
    let Some(pod) = render(&[]) else { return };
    let names = |list: &Yaml| {
        let names = list.as_vec().unwrap().iter().map(|it| it["name"].as_str().unwrap().to_owned());
        names.collect::<Vec<_>>()
    };
    assert_eq!(names(&pod["volumes"]), ["secret", "data"]);
    assert_eq!(names(&pod["containers"]), ["ringcached", "exporter"]);
    assert_eq!(pod["securityContext"]["fsGroup"].as_i64(), Some(5));
    assert_eq!(pod["securityContext"]["runAsNonRoot"].as_bool(), Some(true));
    assert_eq!(pod["automountServiceAccountToken"].as_bool(), Some(true));
    assert_eq!(pod["topologySpreadConstraints"].as_vec().unwrap().len(), 0);
    let arguments = pod["containers"][0]["args"].as_vec().unwrap().iter();
    let arguments = arguments.map(|argument| argument.as_str().unwrap());
    let shown = program("config show").args(arguments).output().unwrap();
    let shown = String::from_utf8(shown.stdout).unwrap();
    let options: Vec<&str> = shown.lines().filter(|line| line.ends_with("command line")).collect();
    assert_eq!(options.len(), 4, "the program accepts them: {shown}");

    for (timeout, seconds) in [("90s", 110), ("600", 620), ("1_000", 1020), ("0", 80)] {
        let pod = render(&["--set", &format!("options.drain-timeout={timeout}")]).unwrap();
        let grace = pod["terminationGracePeriodSeconds"].as_i64();
        assert_eq!(grace, Some(seconds), "{timeout}");
    }
    assert_eq!(pod["terminationGracePeriodSeconds"].as_i64(), Some(5420));
}

/// One service with replicas would replace all nodes at once.
#[test]
fn compose_names_each_node() {
    let text = fs::read_to_string(Path::new(ROOT).join("docs/deploy/compose.yaml")).unwrap();
    let file = &YamlLoader::load_from_str(&text).unwrap()[0];
    let services = file["services"].as_hash().unwrap();
    assert_eq!(services.len(), 3);
    for (name, service) in services {
        assert_eq!(&service["environment"]["RINGCACHED_NODE_ID"], name);
    }
}

#[test]
fn images_have_the_programs_version() {
    let image = concat!("ringcached:", env!("CARGO_PKG_VERSION"));
    for file in ["deploy.md", "deploy/Dockerfile", "deploy/compose.yaml"] {
        let text = fs::read_to_string(Path::new(ROOT).join("docs").join(file)).unwrap();
        assert!(text.contains(image), "{file} does not name {image}");
    }
}
