//! Runs `load` against a Redis Cluster of two threads that know their slots. Checks which primary
//! gets which request, and when `load` waits for replicas.

use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;

/// A primary, and its requests so far: the first word of each and the key.
struct Primary {
    address: SocketAddr,
    requests: Arc<Mutex<Vec<Vec<String>>>>,
}

/// Two primaries with half of the slots each. `WAIT` returns this number of replicas.
fn cluster(replicas: usize) -> [Primary; 2] {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = [0, 1].map(|number: usize| listeners[number].local_addr().unwrap());
    let text = format!(
        "aa {}@1 master - 0 0 1 connected 0-8191\nbb {}@2,name master - 0 0 2 connected 8192-16383\n\
         cc 127.0.0.1:1@3 slave aa 0 0 1 connected\n",
        addresses[0], addresses[1]
    );
    let nodes = format!("${}\r\n{text}\r\n", text.len());
    let mut number = 0;
    listeners.map(|listener| {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        let nodes = nodes.clone();
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let log = Arc::clone(&log);
                let nodes = nodes.clone();
                thread::spawn(move || serve(stream, &log, &nodes, replicas));
            }
        });
        number += 1;
        Primary { address: addresses[number - 1], requests }
    })
}

fn serve(stream: TcpStream, requests: &Mutex<Vec<Vec<String>>>, nodes: &str, replicas: usize) {
    let mut output = stream.try_clone().unwrap();
    let mut input = BufReader::new(stream);
    while let Some(words) = request(&mut input) {
        let answer = match &*words[0] {
            "CLUSTER" => nodes.to_owned(),
            "INFO" => "-ERR not here\r\n".to_owned(),
            "GET" => "$-1\r\n".to_owned(),
            "SET" => "+OK\r\n".to_owned(),
            "WAIT" => {
                assert_eq!(words[1..], ["1", "0"]);
                format!(":{replicas}\r\n")
            }
            other => panic!("unexpected command `{other}`"),
        };
        requests.lock().unwrap().push(words);
        if output.write_all(answer.as_bytes()).is_err() {
            return;
        }
    }
}

/// Reads the words of a request, in one line or as a RESP array.
fn request(input: &mut BufReader<TcpStream>) -> Option<Vec<String>> {
    let mut line = String::new();
    input.read_line(&mut line).ok().filter(|&bytes| bytes > 0)?;
    let Some(count) = line.strip_prefix('*') else {
        return Some(line.split_whitespace().map(str::to_owned).collect());
    };
    (0..count.trim().parse().unwrap())
        .map(|_| {
            let mut head = String::new();
            input.read_line(&mut head).ok()?;
            let mut word = vec![0; head.trim()[1..].parse::<usize>().unwrap() + 2];
            input.read_exact(&mut word).ok()?;
            Some(String::from_utf8(word[..word.len() - 2].to_vec()).unwrap())
        })
        .collect()
}

/// The slot of a key: CRC16 as specified, bit by bit.
fn slot(key: &str) -> u16 {
    let mut crc = 0_u16;
    for byte in key.bytes() {
        for bit in (0..8).rev() {
            let carry = (crc >> 15) ^ u16::from(byte >> bit & 1);
            crc = (crc << 1) ^ (carry * 0x1021);
        }
    }
    crc % 16_384
}

fn bench(primaries: &[Primary; 2], options: &str) -> (i32, Value, String) {
    let server = primaries[1].address;
    let line = format!("load --protocol redis --server {server} -o json --keys 200 {options}");
    let mut program = Command::new(env!("CARGO_BIN_EXE_ringcached-bench"));
    let done = program.args(line.split_whitespace()).output().unwrap();
    let stderr = String::from_utf8(done.stderr).unwrap();
    let metrics: Value = serde_json::from_slice(&done.stdout).unwrap_or_default();
    (done.status.code().unwrap(), metrics["runs"][0].clone(), stderr)
}

/// The requests that a primary got from clients since the last call.
fn take_requests(primary: &Primary) -> Vec<Vec<String>> {
    let mut requests = std::mem::take(&mut *primary.requests.lock().unwrap());
    requests.retain(|words| !matches!(&*words[0], "CLUSTER" | "INFO"));
    requests
}

#[test]
fn keys_go_to_the_primary_of_their_slot() {
    let primaries = cluster(1);
    let (code, metrics, stderr) =
        bench(&primaries, "--ring --preload --requests 400 --connections 4");
    assert_eq!(code, 0, "{stderr}");
    assert_eq!((&metrics["operations"], &metrics["servers"]), (&400.into(), &2.into()));
    let mut written = 0;
    for (number, primary) in primaries.iter().enumerate() {
        let requests = take_requests(primary);
        assert!(requests.iter().all(|words| usize::from(slot(&words[1]) / 8192) == number));
        written += requests.iter().filter(|words| words[0] == "SET").count();
    }
    assert!(written >= 200, "{written}");
}

#[test]
fn wait_each_follows_every_write() {
    let primaries = cluster(1);
    let line = "--ring --requests 200 --reads 50% --connections 2 --pipeline 8 --wait each";
    let (code, metrics, stderr) = bench(&primaries, line);
    assert_eq!(code, 0, "{stderr}");
    assert_eq!((&metrics["operations"], &metrics["wait"]), (&200.into(), &"each".into()));
    let mut writes = 0;
    for primary in &primaries {
        let requests = take_requests(primary);
        for (number, words) in requests.iter().enumerate() {
            let waits = requests.get(number + 1).is_some_and(|next| next[0] == "WAIT");
            assert_eq!(words[0] == "SET", waits, "{number}");
            writes += u64::from(words[0] == "SET");
        }
    }
    assert_eq!(metrics["sets"], writes);
}

#[test]
fn wait_batch_is_sent_once_per_batch() {
    let primaries = cluster(1);
    let line = "--ring --requests 160 --reads 0% --connections 2 --pipeline 8 --wait batch";
    let (code, metrics, stderr) = bench(&primaries, line);
    assert_eq!((code, &metrics["operations"]), (0, &160.into()), "{stderr}");
    for primary in &primaries {
        let requests = take_requests(primary);
        assert_eq!(requests.len(), 90);
        let waits = requests.iter().skip(8).step_by(9);
        assert!(waits.clone().count() == 10 && waits.clone().all(|words| words[0] == "WAIT"));
    }
    // Batches that only read do not wait for replicas.
    bench(&primaries, "--ring --requests 160 --reads 100% --pipeline 8 --wait batch");
    assert!(
        primaries
            .iter()
            .all(|primary| take_requests(primary).iter().all(|words| words[0] == "GET"))
    );
}

#[test]
fn a_write_that_no_replica_has_is_an_error() {
    let (code, metrics, stderr) =
        bench(&cluster(0), "--ring --requests 100 --reads 0% --wait each");
    assert_eq!((code, &metrics["errors"]), (1, &100.into()), "{stderr}");
    assert!(stderr.contains("unexpected reply to Wait: 0 replicas"), "{stderr}");
}

#[test]
fn server_without_cluster_support_is_an_error() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let refusal = b"-ERR This instance has cluster support disabled\r\n";
            stream.write_all(refusal).unwrap();
        }
    });
    let primaries = [(); 2].map(|()| Primary { address, requests: Arc::default() });
    let (code, _, stderr) = bench(&primaries, "--ring --requests 10");
    assert_eq!(code, 1, "{stderr}");
    assert!(stderr.contains("reports no ring: -ERR This instance has cluster"), "{stderr}");
}
