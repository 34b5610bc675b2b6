//! The Helm chart in `bin/deploy/helm`.

use crate::support::folder::Folder;
use crate::support::program::program;
use crate::tools::{ROOT, output, require};
use std::fs;
use std::path::Path;
use std::process::Command;
use yaml_rust2::{Yaml, YamlLoader};

/// The manifest for `kubectl` is what the chart makes.
#[test]
fn the_chart_renders_the_manifest() {
    require("helm");
    let manifest = fs::read_to_string(Path::new(ROOT).join("bin/deploy/kubernetes.yaml")).unwrap();
    let command = manifest.lines().find_map(|line| line.strip_prefix("#   helm ")).unwrap();
    let arguments: Vec<&str> = command.split_whitespace().collect();
    let made = output("helm", &arguments);
    let objects = |text: &str| YamlLoader::load_from_str(text).unwrap();
    assert!(objects(&made) == objects(&manifest), "regenerate it: helm {command}");
    output("helm", &["lint", "--strict", "bin/deploy/helm"]);
    let mut command = Command::new("helm");
    command.args(arguments).args(["--set", "options.memory=2048"]).current_dir(ROOT);
    let refused = String::from_utf8(command.output().unwrap().stderr).unwrap();
    assert!(refused.contains("/options/memory"), "the container's limit ignores it: {refused}");
}

#[test]
fn the_values_of_the_loki_guide_are_valid() {
    require("helm");
    let folder = Folder::new();
    let guide = Path::new(ROOT).join("docs/guides/loki-mimir-thanos.md");
    let guide = fs::read_to_string(guide).unwrap();
    let (text, _) = guide.split_once("```yaml\n").unwrap().1.split_once("```").unwrap();
    let values = folder.write("loki-values.yaml", text);
    let secret = "secret=correct horse battery staple";
    let chart = ["template", "ringcached", "bin/deploy/helm", "--set", secret, "--values"];
    let made = output("helm", &[&chart[..], &[values.to_str().unwrap()]].concat());
    let objects = YamlLoader::load_from_str(&made).unwrap();
    let set = objects.iter().find(|it| it["kind"].as_str() == Some("StatefulSet")).unwrap();
    let arguments = set["spec"]["template"]["spec"]["containers"][0]["args"].as_vec().unwrap();
    let arguments = arguments.iter().map(|argument| argument.as_str().unwrap());
    let shown = program("config show").args(arguments).output().unwrap();
    let shown = String::from_utf8(shown.stdout).unwrap();
    assert!(
        shown.lines().any(|it| it.starts_with("connections") && it.contains("16384")),
        "{shown}"
    );
}

/// The loader refuses a chart that writes a key twice.
#[test]
fn the_chart_merges_its_values() {
    require("helm");
    let folder = Folder::new();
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
    let values = folder.write("values.yaml", text);
    let secret = "secret=correct horse battery staple";
    let chart = ["template", "ringcached", "bin/deploy/helm", "--set", secret, "--values"];
    let render = |more: &[&str]| {
        let values = [values.to_str().unwrap()];
        let made = output("helm", &[&chart, &values[..], more].concat());
        let objects = YamlLoader::load_from_str(&made).unwrap();
        let set = objects.into_iter().find(|it| it["kind"].as_str() == Some("StatefulSet"));
        set.unwrap()["spec"]["template"]["spec"].clone()
    };
    let pod = render(&[]);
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

    for (timeout, seconds) in [("90s", 314), ("600", 824), ("1_000", 1224), ("0", 284)] {
        let pod = render(&["--set", &format!("options.drain-timeout={timeout}")]);
        let grace = pod["terminationGracePeriodSeconds"].as_i64();
        assert_eq!(grace, Some(seconds), "{timeout}");
    }
    assert_eq!(pod["terminationGracePeriodSeconds"].as_i64(), Some(5624));

    let large = render(&["--set", "memory=262144"]);
    assert_eq!(large["terminationGracePeriodSeconds"].as_i64(), Some(5420 + 52_428));
    assert_eq!(large["containers"][0]["startupProbe"]["failureThreshold"].as_i64(), Some(13_167));
}

#[test]
fn clients_stay_in_their_zone_unless_that_is_turned_off() {
    require("helm");
    let chart = ["template", "ringcached", "bin/deploy/helm", "--set", "existingSecret=shared"];
    assert!(output("helm", &chart).contains("trafficDistribution: PreferClose"));
    let off = [&chart[..], &["--set", "service.trafficDistribution=null"]].concat();
    assert!(!output("helm", &off).contains("PreferClose"));
}

#[test]
fn each_release_has_its_own_cluster_name() {
    require("helm");
    let name = |release: &str, namespace: &str| {
        let chart = ["template", release, "bin/deploy/helm", "--set", "existingSecret=shared"];
        let made = output("helm", &[&chart[..], &["--namespace", namespace]].concat());
        let mut lines = made.lines().skip_while(|line| !line.ends_with("RINGCACHED_CLUSTER"));
        lines.nth(1).unwrap().split('"').nth(1).unwrap().to_owned()
    };
    assert_eq!(name("cache", "staging"), "cache.staging");
    let long = ["a", "b"].map(|end| name("cache", &("n".repeat(62) + end)));
    assert!(long[0] != long[1] && long[0].len() == 63, "{long:?}");
}

#[test]
fn an_application_gets_a_port_of_the_service() {
    require("helm");
    let values =
        "existingSecret=shared,prefixPorts.shop.port=11311,prefixPorts.shop.prefixes={a:,b:}";
    let made = output("helm", &["template", "ringcached", "bin/deploy/helm", "--set", values]);
    let arguments = ["- \"--prefix-listen=11311=a:\"", "- \"--prefix-listen=11311=b:\""];
    let ports = ["containerPort: 11311", "port: 11311", "targetPort: shop"];
    for expected in arguments.into_iter().chain(ports) {
        assert!(made.lines().any(|line| line.trim() == expected), "{expected}: {made}");
    }
}

#[test]
fn each_namespace_becomes_an_option() {
    require("helm");
    let values = r"existingSecret=shared,options.namespace={a\,prefix=a:,default\,copies=hot}";
    let made = output("helm", &["template", "ringcached", "bin/deploy/helm", "--set", values]);
    for expected in ["- \"--namespace=a,prefix=a:\"", "- \"--namespace=default,copies=hot\""] {
        assert!(made.lines().any(|line| line.trim() == expected), "{expected}: {made}");
    }
}
