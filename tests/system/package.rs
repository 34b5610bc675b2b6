//! The files of a release: what `bin/package` makes, and what an operator gets from it.

use crate::support::folder::Folder;
use crate::support::program::{assert_prints, program, program_path};
use crate::tools::{ROOT, output, require};
use serde_json::Value;
use std::env::consts::ARCH;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

const DEBIAN_ARCH: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

/// Makes a release and returns its folder. It packages a stub script that calls the program,
/// because the debug build is large.
fn release() -> Folder {
    for tool in ["python3", "dpkg-deb", "git", "helm"] {
        require(tool);
    }
    let folder = Folder::new();
    let stub = folder.join("stand-in");
    fs::write(&stub, format!("#!/bin/sh\nexec {} \"$@\"\n", program_path().display())).unwrap();
    fs::set_permissions(&stub, Permissions::from_mode(0o755)).unwrap();
    fs::write(folder.join("ringcached-bench"), "#!/bin/sh\n").unwrap();
    let script = Path::new(ROOT).join("bin/package");
    let stub = stub.to_str().unwrap();
    let to = folder.path().to_str().unwrap();
    output(script, &["--program", stub, "--output", to, "--chart", "registry.test/cache"]);
    folder
}

#[test]
fn a_release_has_all_its_parts() {
    require("tar");
    let folder = release();
    let version = env!("CARGO_PKG_VERSION");
    let name = format!("ringcached-{version}-{ARCH}-linux");
    let sums = Command::new("sha256sum")
        .args(["--check", "SHA256SUMS"])
        .current_dir(folder.path())
        .output();
    let sums = String::from_utf8(sums.unwrap().stdout).unwrap();
    assert_eq!(sums.matches(": OK\n").count(), 5, "{sums}");

    let archive = folder.join(format!("{name}.tar.gz"));
    let files = output("tar", &["-tzf", archive.to_str().unwrap()]);
    for file in [
        "README.md",
        "ringcached",
        "ringcached-bench",
        "ringcached.service",
        "ringcached.toml",
        "ringcached-proxy.service",
        "ringcached-proxy.socket",
        "ringcached-proxy.default",
        "compose.yaml",
        "LICENSE-MIT",
    ] {
        assert!(files.contains(&format!("{name}/{file}\n")), "{file}: {files}");
    }

    let licences = format!("{name}/LICENSE-THIRD-PARTY");
    let licences = output("tar", &["-xzOf", archive.to_str().unwrap(), &licences]);
    assert!(licences.contains("\ntokio 1.") && licences.contains("Tokio Contributors"));
    assert!(!licences.contains("\nproptest "));

    let sbom = fs::read_to_string(folder.join(format!("{name}.cdx.json"))).unwrap();
    let sbom: Value = serde_json::from_str(&sbom).unwrap();
    let crates: Vec<&str> = sbom["components"]
        .as_array()
        .unwrap()
        .iter()
        .map(|component| component["name"].as_str().unwrap())
        .collect();
    assert!(crates.contains(&"tokio") && crates.contains(&"ring"), "{crates:?}");
    assert!(!crates.contains(&"proptest") && !crates.contains(&"hashring"), "{crates:?}");
    assert!(crates.contains(&"glibc") && crates.contains(&"rust-std"), "{crates:?}");
    for component in sbom["components"].as_array().unwrap() {
        assert!(component["licenses"][0]["expression"].is_string(), "{component}");
    }

    let chart = folder.join(format!("ringcached-{version}.tgz"));
    let objects = output("helm", &["template", chart.to_str().unwrap(), "--set=existingSecret=s"]);
    assert!(objects.contains(&format!("image: registry.test/cache:{version}\n")), "{objects}");

    // The build is reproducible.
    let again = release();
    let package = format!("ringcached_{version}_{DEBIAN_ARCH}.deb");
    for file in [format!("{name}.tar.gz"), package] {
        assert!(fs::read(folder.join(&file)).unwrap().len() > 1000);
        // The stub does not mention its own folder, so nothing differs.
        assert_eq!(
            fs::read(folder.join(&file)).unwrap(),
            fs::read(again.join(&file)).unwrap(),
            "{file}"
        );
    }
}

#[test]
fn the_debian_package_can_be_configured_and_run() {
    require("systemd-analyze");
    let folder = release();
    let version = env!("CARGO_PKG_VERSION");
    let package = folder.join(format!("ringcached_{version}_{DEBIAN_ARCH}.deb"));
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
    let secret = folder.secret_file().display().to_string();
    let text = text.replace("/etc/ringcached/secret", &secret);
    // Commented-out options have no space after the `#`, but explanations do.
    let on = |line: &str| {
        line.strip_prefix('#').filter(|rest| !rest.starts_with(' ')).map(str::to_owned)
    };
    let text: Vec<String> =
        text.lines().map(|line| on(line).unwrap_or_else(|| line.to_owned())).collect();
    let text = text.join("\n");
    assert!(text.contains("\njoin = "), "{text}");
    fs::write(&options, &text).unwrap();
    check_options(&options);
    let proxy_options = root.join("etc/default/ringcached-proxy");
    check_proxy_examples(&fs::read_to_string(&proxy_options).unwrap());
    fs::write(&proxy_options, "OPTIONS=edited").unwrap();
    // As for an upgrade.
    configure(&folder);
    assert_eq!(fs::read_to_string(&options).unwrap(), text);
    assert_eq!(fs::read_to_string(&proxy_options).unwrap(), "OPTIONS=edited");

    let unit = |name| fs::read_to_string(root.join("usr/lib/systemd/system").join(name)).unwrap();
    // It is verified along with the service that requires it.
    folder.write("ringcached-proxy.socket", unit("ringcached-proxy.socket"));
    for name in ["ringcached.service", "ringcached-proxy.service"] {
        let program = root.join("usr/bin/ringcached");
        let file = folder
            .write(name, unit(name).replace("/usr/bin/ringcached", program.to_str().unwrap()));
        let file = file.to_str().unwrap();
        assert_eq!(output("systemd-analyze", &["verify", "--man=no", file]), "");
        let security = ["security", "--offline=true", "--threshold=20", file];
        assert!(output("systemd-analyze", &security).contains("Overall exposure level"));
    }
}

/// With `--help` at the end, the program parses the options and starts nothing.
#[track_caller]
fn check_proxy_examples(text: &str) {
    let examples: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("#OPTIONS=")).collect();
    assert!(!examples.is_empty(), "{text}");
    for example in examples {
        assert_prints(&format!("proxy {} --help", example.trim_matches('"')), 0, "Usage");
    }
}

/// Configures the extracted package like dpkg, on a machine that has the users.
fn configure(folder: &Folder) {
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
