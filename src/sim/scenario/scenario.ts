/**
 * Scenarios are scripts that drive a few consensus cores and show what happens. Each file in tests/scenarios/ is a test.
 *
 *     # A server with a majority of the votes leads.           the name of the test
 *     # Covers: E1; Raft §5.2, figure 2                        the tested rules (src/RULES.md) and literature
 *                                                              comments, commands and output follow
 *     cluster 3
 *     elect 0
 *         0: leader, term 1 (vote 0), log 1                    indented: the output of the command above
 *         1 2: follower, term 1 (vote 0)
 *
 * The test runs the commands and compares the output. UPDATE_SCENARIOS=1 writes the new output into the files instead;
 * read it before you commit it.
 *
 * ## Output
 *
 * A line holds one command, or several with `;` between them. Its output has three parts: notable events, the new state
 * of every server that has changed, and the answer of a command such as `log`. A state names the role, term, vote, last
 * log index and commitIndex, without those that are 0 or absent.
 *
 *     1:x            an entry of term 1 with the command x; a no-op is `1:-`
 *     3(2)           the position of an entry: index 3, term 2
 *     {0,1,(2)}      a configuration, with non-voters in parentheses; only shown when it is not the initial one
 *     |              in a table of logs: the end of what the server knows to be committed
 *     ?              in a table of logs: an entry that is not durable yet
 *     ~              in a table of logs: an entry that was discarded after a snapshot
 *
 * ## Commands
 *
 * IDS is one id or several, as in `0,2`; some commands accept `all`. LINK is FROM->TO, each IDS or `*`; FROM->TO:N is
 * the Nth message in flight on that link.
 *
 * Set up:
 *     cluster N [timeouts=15,…] [batch=N] [bytes=N] [window=N]
 *                              N new servers with these election timeouts (10 to 20 ticks); maximum entries and bytes of
 *                              an AppendEntries; maximum AppendEntries in flight to one follower
 *     given IDS [log=1,1:x,…] [term=N] [vote=ID] [snapshot=I(T)]
 *                              what these servers recover from disk; with a snapshot, `log` continues after it
 *
 * Time and messages:
 *     tick IDS|all [N]         advances the time of these servers, and delivers nothing
 *     run N                    advances the time of all servers by N ticks, and delivers all messages after each tick
 *     timeout ID N             sets the election timeout that the server uses after the next reset of its timer
 *     deliver [LINK…]          delivers the messages in flight, but not the ones that are sent in response
 *     drop [LINK…]             loses messages; their senders learn that there will be no reply
 *     copy [LINK…]             lets requests arrive twice
 *     settle [IDS]             delivers messages, only between these servers if given, until none are left
 *     cut LINK | cut IDS|IDS   loses all messages on these links from now on: in one direction, or in both
 *     heal                     restores all links
 *
 * Requests to servers:
 *     elect ID [by IDS]        makes a server time out and campaign; time passes until IDS may vote, and only IDS get
 *                              its vote requests
 *     propose ID WORD…         proposes commands, all in one turn
 *     read ID                  starts a linearizable read
 *     change ID add=N [at=ADDRESS] | promote=N | remove=N
 *     transfer ID [to=N]       transfers leadership
 *     join ID                  starts a server that waits to be added: the next new id, or a removed server with an
 *                              empty disk
 *     send ID vote|pre-vote|append|snapshot|timeout-now from=ID term=N [last=I(T)] [after=I(T)] [entries=1:x,…]
 *                              [commit=N] [upto=I(T)]
 *                              sends a hand-written request
 *
 * Disks and crashes:
 *     pause-disk IDS|all       keeps writes pending; `resume-disk IDS|all` ends that. Otherwise every write is durable
 *                              at once
 *     persist ID [N]           makes the N (default 1) oldest pending writes durable
 *     compact ID [through=N]   snapshots the applied state, and discards entries up to N (default: the applied index)
 *     fill-disk IDS|all        leaves no free disk space; `free-space IDS|all` ends that
 *     replace-disk ID          gives a crashed server an empty disk
 *     crash IDS [keep=N]       loses all pending writes except the N oldest; `restart IDS`
 *     leader-gone IDS          gives these servers evidence, true or false, that the process of their leader has ended
 *
 * Output:
 *     status [IDS], log [IDS], disk [IDS], network [LINK…]
 *     trace on|off             shows every message that is sent
 *
 * After every command the checks of safety-checker.ts run on all servers. A violation fails the scenario.
 */
import type { ScenarioCluster } from "./scenario-cluster.ts";
import { ScenarioCommands } from "./scenario-commands.ts";

export const SCENARIO_OUTPUT_INDENT = "    ";

export interface Scenario {
  readonly title: string;
  /** The rules and the sections of the Raft literature that the "# Covers:" line lists, such as "E1; Raft §5.2". */
  readonly coveredRulesAndSections: string;
  /** The full text of the scenario file. */
  readonly text: string;
}

export function parseScenario(text: string): Scenario {
  const [title] = text.split("\n", 1);
  const covers = /^# Covers: (.+)$/m.exec(text)?.[1];
  if (title === undefined || !title.startsWith("# ") || covers === undefined) {
    throw new Error('a scenario begins with "# TITLE" and "# Covers: RULES"');
  }
  return { title: title.slice(2).replace(/\.$/, ""), coveredRulesAndSections: covers, text };
}

/** Runs the script line by line, and yields each line with its output. The output is null for comments and empty lines. */
export function* runScenarioLines(
  { text }: Scenario,
  onStart: (cluster: ScenarioCluster) => void = () => {},
): Generator<{ readonly line: string; readonly output: readonly string[] | null }> {
  const commands = new ScenarioCommands(onStart);
  for (const [i, line] of text.split("\n").entries()) {
    if (line.startsWith(SCENARIO_OUTPUT_INDENT)) continue;
    yield { line, output: line === "" || line.startsWith("#") ? null : runLine(commands, line, i + 1) };
  }
}

function runLine(commands: ScenarioCommands, line: string, lineNumber: number): readonly string[] {
  try {
    return commands.runLine(line.split(";").map((command) => command.trim().split(/\s+/)));
  } catch (error) {
    const message = error instanceof Error ? error.message : String(error);
    throw new Error(`line ${lineNumber}, "${line}": ${message}`, { cause: error });
  }
}
