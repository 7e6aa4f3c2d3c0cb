//! The step in which two peers report a living member as dead.

use std::net::SocketAddr;

use super::network::{Line, between};
use super::screen::{Style, time};
use super::{Demo, Description, Overlay, SEEDS};

impl Demo {
    /// Step 6: lets one peer accuse a living member, and then a second one. Shows the log until the
    /// seeds have voted that down.
    pub async fn show_false_accusation(&mut self, overlay: &Overlay) -> Result<(), String> {
        // The accused peer has the fewest links, so it is not the one that the next step kills.
        let mut peers: Vec<SocketAddr> = overlay.keys().copied().collect();
        peers.sort_by_key(|peer| overlay[peer].len());
        let [accused, first, second, ..] = peers[..] else { return Ok(()) };

        let name = self.network.name(accused);
        self.begin_step(
            &format!("6. accuse {accused} ({name}, which is alive)"),
            "One report starts no vote. After a second one each seed probes the peer itself,\n\
             and votes. So a false accusation removes nobody. Times are since the first report.",
        )
        .await?;

        let command = format!("accuse {accused}");
        let began = self.network.type_command(first, &command)?;
        while !self.all_seeds_logged("dead-node report waits", accused) {
            self.print_accusation(accused, began, "the first report to arrive").await?;
        }

        self.network.type_command(second, &command)?;
        while !self.is_voted_down(accused) {
            self.print_accusation(accused, began, "the seeds to vote").await?;
        }

        self.below(Style::Good, &format!("{name} is still a member"));
        self.add_to_summary("a false accusation by two peers", "rejected by the seeds".to_owned());
        Ok(())
    }

    /// Prints the new log lines about the accused peer, with their times since `began`.
    async fn print_accusation(
        &mut self,
        accused: SocketAddr,
        began: i64,
        waiting: &str,
    ) -> Result<(), String> {
        for i in self.new_lines(waiting).await? {
            let line = &self.network.lines[i];
            if line.peer() == Some(accused)
                && let Some(Description { style, text }) = self.describe(line)
            {
                self.row(&time(between(began, line.time)), line.node, style, &text);
            }
        }
        Ok(())
    }

    /// True once all seeds have voted on the death of a peer, and one has logged the rejection.
    fn is_voted_down(&self, accused: SocketAddr) -> bool {
        let is_vote =
            |line: &&Line| line.is_about("vote", accused) && line.get("on") == "dead-node";
        let votes = self.network.lines.iter().filter(is_vote).count();
        let mut rejections = self.network.events("dead-node rejected");
        votes >= SEEDS && rejections.any(|line| line.peer() == Some(accused))
    }
}
