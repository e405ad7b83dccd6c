//! Directories whose paths are too long for a socket in them.

use support::controllers::cluster::Cluster;
use support::fleet::run;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_router_enrolls_whatever_the_length_of_its_directory() {
    let cluster = Cluster::secure(1).await;
    // The socket's name adds 10 bytes. The router allows 94 in all, and the kernel 107.
    for (bytes, has_socket) in [(84, true), (85, false), (97, false), (98, false)] {
        // `TMPDIR` itself may be too long.
        let folder = tempfile::tempdir_in("/tmp").unwrap();
        let home = format!("{}/", folder.path().display());
        let create = format!("token create --role router --id edge-{bytes} -o json");
        let created = cluster.run(0, &create).await.json();
        let token = created["token"].as_str().unwrap();
        let enroll = format!("router enroll --token {token} --data-dir {home:d<bytes$} --tls-dir {home}tls -o json");
        let enrolled = run(&Vec::from_iter(enroll.split(' ')), &[]).await;
        assert_eq!(enrolled.code, 0, "{bytes} bytes: {enrolled:?}");
        let config = std::fs::read_to_string(enrolled.json()["config"].as_str().unwrap()).unwrap();
        assert_eq!(config.contains("http.sock"), has_socket, "{config}");
    }
}
