/** Seeds with situations that fewer than one run in a thousand has. A change of the simulator may give them other runs. */
import { expect } from "bun:test";
import { raftkv } from "../cli/raftkv-process.ts";
import { longTest } from "../long-test.ts";

const SEEDS = {
  31576: "a member rejoins a forced cluster, and loses its log while its snapshot lists only itself",
  31773: "a member with a damaged users file reaches only a peer that has missed AuthEnable",
  31845: "a member that lags lists its leases with the newer users of its peers",
  140228550: "a frontend asks a leader that is gone for a token's proof, and the next one fails too",
  193666575: "two damaged members block each other for good, below cluster version 4",
  331249395: "a damaged member that waits for its peers gets a call after AuthDisable",
  331249405: "a new frontend is asked for its health while it waits for a silent seed",
  512537457: "clients write as fast as a follower that is behind can store single entries",
  524086710: "the calls of a killed agent reach the source when the standby is full",
  595683286: "an agent closes its connection to a member that is cut off, and watches at another",
  722215835: "a member that lags lists sizes with the newer users of its peers",
  775922947: "a rebuild reads many small log files over a slow network",
  898523073: "a restarted member learns of authentication while a transaction without keys waits",
  898523388: "a member is copied soon after its disk was full",
  901385516: "the volume of a member is mounted while the member creates new files for a rejoin",
  901385756: "a misdirected write would give a log file the header of a former cluster",
  910000537: "a vote request of a later term tells a member that its files are from before a rejoin",
  960896476: "a clone takes over, while the emptied original creates a cluster at the listed address",
  1125607285: "the only voter takes 7 s to open 250 log files, before its disk becomes slow",
  1310689274: "a test restore runs between the loss of a log object and the next listing",
  1336361622: "the fence is lifted, and a write arrives during the last checks before the seal",
  1345729196: "followers keep needing snapshots, because the leader cannot read its log",
  1396814577: "clients hold all memory of a member that was cut off, and the leader must connect anew",
  1734245561: "a time is looked up just before the first revision that has no time of 1970",
  1739416570: "an agent's report is delayed for seconds, and then its archive is emptied",
  1901120917: "all revisions have times of 1970, and a member with a right clock looks one up",
  1923951126: "a source returns late, and is out of sight before a stop that nobody confirms",
  2006839731: "the retry of a write is refused, because the members' clocks are years apart",
  2006839770: "an agent is cut off, and killed just before its archive is forgotten",
  2085925623:
    "a member that remembers eight calls forgets a put of the original API while it installs a snapshot",
  2173651753: "a transaction with a duplicate key reaches a frontend while the leader fails",
  2175476300: "a disk loses its cache just after its member has caught up from a rebuild",
  2212604953: "a disk is to be lost while the only server with an uncommitted removal is starting",
  2383817069: "the vote is split three times after an unfit leader has stepped down",
  2485673553: "a learner loses its disk during a transfer, whose snapshot the leader keeps for a minute",
  2737187342: "a stale name leads a cluster to a new server for only a moment",
  2743845524: "a member with a tiny memory budget has more keys than one answer may hold",
  2997032301: "a disk becomes full while the acknowledgement of a stored entry waits for applying",
  3111320252: "a disk cuts the only log record of a write just after its value",
  3186979702: "a client revokes a lease just as the standby takes over",
  3194255293: "a client gives up just as the time for agreement ends",
  3377790355: "a login arrives just as an equal one is cancelled",
  3446411791: "a log file is to be truncated while the state file that names the next one is not synced",
  3560662724: "followers need a snapshot from a leader that cannot read its disk",
  3560662962: "a member is cut off just after a long time without a leader has ended",
  3611047763: "a frontend renews an expired token at a member, while calls with it wait there",
  3685146521: "a program logs in within the same millisecond as the user whose token stays unused",
  3877189192: "a misdirected write puts entries of an abandoned history into a log file",
  4123428568: "a member with a tiny memory budget has far more keys than the clients expect",
  4171510380: "one of five copies takes 14 s to read, and the others wait for it",
  4197982463: "a removed server asks for a pre-vote during a leadership transfer",
};

for (const [seed, situation] of Object.entries(SEEDS))
  longTest(`no property is violated when ${situation}`, async () => {
    const { exitCode, stdout } = await raftkv(["simulate", "--seed", seed]);
    expect(exitCode, stdout).toBe(0);
  });
