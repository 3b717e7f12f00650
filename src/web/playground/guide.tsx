const LESSONS = [
  {
    title: "1. Elect a leader",
    text: "The ring around a server is its election timer. Each message from the leader resets it. When it runs out, the server asks for votes. Every server has one vote per term, and a majority wins.",
    experiment: "Stop the leader. Then stop the next two.",
    scenarios: { "01-election": "An election", "02-split-vote": "A split vote", "13-pre-vote": "Pre-vote" },
  },
  {
    title: "2. Replicate the log",
    text: "The leader appends each write to its log and sends it to the followers. Once a majority has saved it, the entry is committed: the client gets its answer. The other servers apply the entry when the leader tells them of the commit.",
    experiment: "Stop a follower, write twice, and start it again.",
    scenarios: { "30-leader-crashes": "The leader crashes", "32-figure-7": "Logs that differ" },
  },
  {
    title: "3. Survive a partition",
    text: "A leader without a majority cannot commit. The majority elects a new leader, whose log replaces uncommitted entries. Committed entries are safe: a server that lacks one cannot win.",
    experiment: "Pause, split the network and write. Play, and repair after the election.",
    scenarios: { "29-deposed-leader": "Two leaders", "27-figure-8": "Figure 8 of the paper" },
  },
  {
    title: "4. Compact the log",
    text: "A snapshot holds the data that the log has produced, so the server can discard those entries. A follower that needs a discarded entry gets the leader's snapshot instead.",
    experiment: "Stop a follower and write. Take a snapshot on the leader, and repair.",
    scenarios: { "52-follower-needs-a-snapshot": "A follower needs a snapshot" },
  },
];

/** Raft in four short lessons. */
export function Guide() {
  return (
    <section class="guide" aria-label="How Raft works">
      {LESSONS.map(({ title, text, experiment, scenarios }) => (
        <article key={title} class="card stack">
          <h2>{title}</h2>
          <p class="muted">{text}</p>
          <p>
            <a href="#live" onClick={scrollToTop}>
              Try it:
            </a>{" "}
            {experiment}
          </p>
          <p class="row">
            Replay:
            {Object.entries(scenarios).map(([name, label]) => (
              <a key={name} href={`#${name}`} onClick={scrollToTop}>
                {label}
              </a>
            ))}
          </p>
        </article>
      ))}
    </section>
  );
}

function scrollToTop(): void {
  scrollTo(0, 0);
}
