//! Checks the admin port's replies against its `OpenAPI` description.

use crate::support::cluster::Cluster;
use crate::support::http::{address, get, raw};
use serde_json::Value;
use std::collections::BTreeSet;

/// The description of a field. A flattened part of an object has a schema of its own.
fn property<'a>(api: &'a Value, schema: &'a Value, field: &str) -> Option<&'a Value> {
    if let Some(reference) = schema["$ref"].as_str() {
        return property(api, api.pointer(&reference[1..])?, field);
    }
    let mut parts = schema["allOf"].as_array().into_iter().flatten();
    schema["properties"].get(field).or(parts.find_map(|part| property(api, part, field)))
}

/// Checks an answer against its schema in the description.
fn check(api: &Value, schema: &Value, value: &Value, place: &str) {
    if let Some(reference) = schema["$ref"].as_str() {
        return check(api, api.pointer(&reference[1..]).unwrap(), value, place);
    }
    if let Some(choices) = schema["oneOf"].as_array().or(schema["anyOf"].as_array()) {
        let fits = |choice: &&Value| value.is_null() == (choice["type"] == "null");
        let choice = choices.iter().find(fits);
        return check(api, choice.unwrap_or_else(|| panic!("{place}: {value}")), value, place);
    }
    let name = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let is_type = |kind: &Value| kind == name || (kind == "number" && name == "integer");
    let types = schema["type"].as_array().map_or(std::slice::from_ref(&schema["type"]), |all| all);
    let is_merged = value.is_object() && schema["allOf"].is_array();
    assert!(is_merged || types.iter().any(is_type), "{place} is {value}, and not {schema}");
    if let Some(allowed) = schema["enum"].as_array() {
        assert!(allowed.contains(value), "{place}: {value}");
    }
    for (number, item) in value.as_array().into_iter().flatten().enumerate() {
        check(api, &schema["items"], item, &format!("{place}[{number}]"));
    }
    for (field, value) in value.as_object().into_iter().flatten() {
        let place = format!("{place}.{field}");
        if schema["additionalProperties"].is_object() {
            check(api, &schema["additionalProperties"], value, &place);
            continue;
        }
        let described = property(api, schema, field);
        assert!(described.is_some() || field == "schema_version", "{place} is not described");
        if let Some(described) = described {
            let choices = described["oneOf"].as_array().into_iter().flatten();
            let is_explained = |part: &Value| part["description"].is_string();
            let is_explained = is_explained(described) || choices.into_iter().any(is_explained);
            assert!(is_explained, "{place} is not explained");
            check(api, described, value, &place);
        }
    }
}

#[test]
fn every_reply_matches_the_openapi_schema() {
    let cluster = Cluster::builder().nodes(2).profile("local").flags("--slow-request 1ms").start();
    let mut client = cluster[0].connect();
    client.ask("set user:7 0 0 5\r\nvalue\r\n", "STORED\r\n");
    let gets = "mg user:7\r\n".repeat(1000);
    client.ask(&gets, &"HD\r\n".repeat(1000));
    let api = get(&cluster[0], "/v1/openapi.json").body;
    let paths = api["paths"].as_object().unwrap();
    assert!(paths.len() > 10, "{api}");
    for (path, methods) in paths {
        let Some(operation) = methods.get("get") else { continue };
        let path = path.replace("{key}", "user%3A7");
        let answers = &operation["responses"];
        if let Some(schema) = answers["200"]["content"].get("application/json") {
            let answer = get(&cluster[0], &path);
            assert!(answers.get(answer.status.to_string()).is_some(), "{path}: {}", answer.status);
            check(&api, &schema["schema"], &answer.body, &path);
        } else {
            let request = format!("GET {path} HTTP/1.1\r\nHost: {}\r\n\r\n", address(&cluster[0]));
            let answer = raw(address(&cluster[0]), request.as_bytes());
            assert!(answer.starts_with("HTTP/1.1 200 "), "{path}: {answer}");
        }
    }
}

#[test]
fn events_arrive_once_and_in_order() {
    let cluster = Cluster::builder().nodes(2).profile("local").start();
    let ask = |last: &str| {
        let node = address(&cluster[0]);
        let header = format!("Last-Event-ID: {last}\r\n");
        let request = format!("GET /v1/events HTTP/1.1\r\nHost: {node}\r\n{header}\r\n");
        let answer = raw(node, request.as_bytes());
        let (head, events) = answer.split_once("\r\n\r\n").unwrap();
        assert!(head.to_lowercase().contains("content-type: text/event-stream"), "{head}");
        let last = events.rsplit_once("id: ").map(|(_, last)| last.lines().next().unwrap());
        (events.to_owned(), last.unwrap_or_default().to_owned())
    };
    let data = |events: &str| -> BTreeSet<String> {
        events.lines().filter(|line| line.starts_with("data: ")).map(str::to_owned).collect()
    };
    let (first, mut seen) = ask("");
    let mut all = data(&first);
    assert!(first.contains("this node is serving"), "{first}");
    // Another node logs this one.
    cluster[1].connect().ask("flush_all\r\n", "OK\r\n");
    while !all.iter().any(|event| event.contains("flush_all by 127.0.0.1")) {
        let (more, last) = ask(&seen);
        assert!(data(&more).is_disjoint(&all) && !data(&more).is_empty(), "{more} after {all:?}");
        all = &all | &data(&more);
        seen = last;
    }
}
