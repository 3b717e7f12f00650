/** Follows the manual through the life of one cluster, with a real Prometheus. */
import { expect } from "bun:test";
import { join } from "node:path";
import { whyUnavailable } from "../../harness/network-namespaces.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { needs } from "../../needs.ts";
import { blocksIn, readPage, ROOT, sectionOf } from "./pages.ts";
import { Terminal } from "./terminal.ts";

const HAS_TOOLS = ["prometheus", "promtool"].every((name) => Bun.which(name) !== null);
const { longTest } = needs("network namespaces and prometheus", HAS_TOOLS && whyUnavailable() === null);

/** Changes an example as a reader does whose member 3 has taken the place of member 2. */
function afterMove(text: string): string {
  return text.replaceAll("10.0.0.3", "10.0.0.4").replaceAll("--id 2", "--id 3");
}

/** Runs Prometheus with this configuration, until it has scraped three members that have a leader. */
async function expectScraped(terminal: Terminal, configuration: string): Promise<void> {
  const file = join(terminal.deployment.directory, "prometheus.yml");
  await Bun.write(file, `global: { scrape_interval: 1s }\n${terminal.withAddresses(configuration)}`);
  await terminal.run(`rm -rf data && cp ${join(ROOT, "src/release/chart/alerts.yaml")} .`);
  const flags = "--config.file prometheus.yml --storage.tsdb.path data --web.listen-address 127.0.0.1:9090";
  const prometheus = terminal.start("prometheus", `prometheus ${flags}`);
  const query = "promtool query instant http://127.0.0.1:9090 'sum(etcd_server_has_leader)'";
  const isScraped = async (): Promise<boolean> => (await terminal.run(query)).includes("=> 3 @");
  expect(await prometheus.readyOrEnded("Prometheus", () => Bun.sleep(500).then(isScraped))).toBeNull();
  await prometheus.stop("SIGTERM");
}

/** Checks that alice can use her team's keys, and no others. */
async function expectTeamRights(terminal: Terminal): Promise<void> {
  expect(await terminal.run("raftkv get services/web/1 --tls alice")).toEndWith(":80");
  expect(await terminal.run("! raftkv get greeting --tls alice")).toMatch(/permission denied/i);
  expect(await terminal.run("! raftkv get greeting --tls prometheus")).not.toContain("hello");
}

longTest(
  "the manual leads from empty machines through TLS, a team, a backup, a scrape and a move to a restore",
  async () => {
    await using terminal = await Terminal.open({ raftkv: EXECUTABLE });
    const { deployment } = terminal;
    await terminal.follow("deploying.md", "On several machines");
    await terminal.follow("security.md", "TLS");
    await terminal.follow("security.md", "Users and roles");
    await terminal.follow("backup.md", "Continuous backup");
    await terminal.follow("monitoring.md", "Alerts");
    await expectTeamRights(terminal);
    const [configuration = ""] = blocksIn(sectionOf(readPage("docs/monitoring.md"), "Alerts"), "yaml");
    await expectScraped(terminal, configuration);

    await terminal.follow("deploying.md", "Adding a member");
    await terminal.follow("deploying.md", "Moving a member to a new machine");
    await deployment.stop([2]);
    await terminal.follow("deploying.md", "After a change of members");
    await terminal.enter("raftkv check");
    await terminal.run("raftkv put services/web/2 moved --tls alice --address 10.0.0.4:9001");
    const data = await terminal.run("raftkv list --json");
    expect(data).toMatch(/hello.*:80.*moved/s);

    // The archive has followed the move, so the restore brings back the last write.
    expect((await deployment.process("agent").stop("SIGTERM")).code).toBe(0);
    await terminal.run("raftkv put greeting wrong");
    await deployment.stop([0, 1, 3]);
    await terminal.follow("recovery.md", "Restoring", (text) =>
      afterMove(text).replaceAll(/(?<=scp -r |--restore )backup/g, "ARCHIVE"),
    );
    for (const host of ["10.0.0.1", "10.0.0.2", "10.0.0.4"])
      expect(await terminal.run(`raftkv list --json --address ${host}:9001`)).toBe(data);
    await expectTeamRights(terminal);
    await terminal.follow("backup.md", "Continuous backup", afterMove);
    await expectScraped(terminal, afterMove(configuration));
    await terminal.enter("raftkv check");
  },
);
