//! Tests of rotating the cluster's CA while the nodes run.

use super::{Cluster, others};
use std::fs;

impl Cluster {
    /// Gives each cluster member its own certificate directory, as it would have on its own
    /// machine.
    fn split_certificate_dirs(&self) {
        for member in 1..=3 {
            let own = format!("pki-{member}");
            fs::create_dir(self.path(&own)).unwrap();
            for name in ["ca.pem", &format!("member-{member}.pem"), &format!("member-{member}.key")]
            {
                fs::copy(self.path("pki").join(name), self.path(&own).join(name)).unwrap();
            }
            fs::write(self.config(member), self.configuration(member, &own)).unwrap();
        }
    }

    fn renew(&self, member: u8, how: &str) -> (Option<i32>, String) {
        let config = self.config(member).display().to_string();
        self.run_cli(member, &["cluster", "renew", how, "--config", &config])
    }

    /// Waits until `member` reports that `left` other cluster members still use certificates of the
    /// previous CA.
    fn wait_for_previous_ca_count(&self, member: u8, left: usize) {
        self.wait("certificates of the new authority", || {
            let status = self.cluster_status(member)?;
            (status.of_former_authority.len() == left).then_some(())
        });
    }
}

#[test]
fn cluster_ca_is_rotated_without_a_restart_or_a_lost_connection() {
    let mut cluster = Cluster::new(99);
    cluster.split_certificate_dirs();
    (1..=3).for_each(|member| cluster.start(member));
    let owner = cluster.wait_for_owner(&[1, 2, 3]);
    let before = cluster.cluster_status(owner).unwrap().owner.unwrap();
    let (old, new) = (cluster.path("pki"), cluster.path("new"));
    let [old, new] = [&old, &new].map(|path| path.to_str().unwrap());
    let words = ["cluster", "init", "--dir", new, "--after", old, "--members", "3"];
    let (code, output) = cluster.run_cli(owner, &words);
    assert_eq!(code, Some(0), "{output}");

    let [second, third] = others(owner)[..] else { panic!("three members") };
    for (done, member) in [owner, second, third].into_iter().enumerate() {
        let (code, output) = cluster.renew(member, new);
        assert!(code == Some(0) && output.contains("are in use"), "{code:?} {output}");
        cluster.wait_for_previous_ca_count(owner, 2 - done);
        if member != third {
            let (code, output) = cluster.renew(owner, "--conclude");
            assert!(code == Some(3) && output.contains(&format!("member {third}")), "{output}");
        }
    }
    for member in [third, owner, second] {
        cluster.wait_for_previous_ca_count(member, 0);
        let (code, output) = cluster.renew(member, "--conclude");
        assert!(code == Some(0) && output.contains("are in use"), "{code:?} {output}");
    }

    assert_eq!(cluster.wait_for_owner(&[1, 2, 3]), owner);
    assert_eq!(cluster.cluster_status(owner).unwrap().owner.unwrap().epoch, before.epoch);
    for member in 1..=3 {
        let log = cluster.log(member);
        assert!(
            !log.contains("lost a cluster connection")
                && !log.contains("cannot use the TLS connection")
                && !log.contains("refused"),
            "{log}"
        );
    }
    // A restarted member uses the updated files, and certificates of the previous CA are refused.
    cluster.stop(third);
    cluster.start(third);
    cluster.wait_for_owner(&[1, 2, 3]);
    // Old files bring the retired CA back neither at a reload nor at a start.
    cluster.wait("the retirement", || cluster.log(third).contains("has retired").then_some(()));
    for name in ["ca.pem", &format!("member-{third}.pem"), &format!("member-{third}.key")] {
        fs::copy(cluster.path("pki").join(name), cluster.path(&format!("pki-{third}")).join(name))
            .unwrap();
    }
    let reload = cluster.run_cli(third, &["config", "reload"]);
    cluster.stop(third);
    for (code, output) in [reload, super::refused(&cluster.config(third))] {
        assert!(code > Some(0) && output.contains("a CA that the cluster has retired"), "{output}");
    }
    fs::remove_dir_all(cluster.path(&format!("data-{third}"))).unwrap();
    cluster.start(third);
    cluster.wait("a refusal", || {
        let refusals = cluster.cluster_status(owner)?.refusals;
        refusals.iter().any(|it| it.reason == "foreign_certificate").then_some(())
    });
}
