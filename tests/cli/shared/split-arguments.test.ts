/** What the parser does with repeated, empty, surplus and undecodable input, for every command. */
import { expect, test } from "bun:test";
import { COMMAND_GROUPS } from "../../../src/cli/command-line.ts";
import { frontendCommand } from "../../../src/cli/commands/serve/frontend.ts";
import { serverCommand } from "../../../src/cli/commands/serve/server.ts";
import { defineCommand, type CliCommand } from "../../../src/cli/shared/command.ts";
import { successResult } from "../../../src/cli/shared/result.ts";
import { splitArguments } from "../../../src/cli/shared/parsing/split-arguments.ts";

const COMMANDS: readonly CliCommand[] = [
  frontendCommand,
  serverCommand,
  ...Object.values(COMMAND_GROUPS).flat(),
].filter(({ name }) => name !== "etcd");

const EACH_COMMAND = COMMANDS.map((command) => [command.name, command] as const);

/** Returns parameters that accept any text, so that only the parser can refuse it. */
function lenient(all: CliCommand["options"]): CliCommand["options"] {
  return Object.fromEntries(Object.entries(all).map(([name, each]) => [name, { ...each, read: () => null }]));
}

function split(name: string, line: string): ReturnType<typeof splitArguments> {
  const { options } = COMMANDS.find((command) => command.name === name) ?? frontendCommand;
  return splitArguments(name, options, line.split(" "));
}

test.each(EACH_COMMAND)("I1: `raftkv %s` drops no value of a repeated or empty option", (_, { options }) => {
  for (const [name, { valueNameInHelp, joinRepeats }] of Object.entries(options)) {
    const parse = (...args: readonly string[]) => splitArguments("", options, args).given[name];
    const flag = `--${name}`;
    if (valueNameInHelp === null) {
      expect([parse(flag, flag), parse(`--no-${name}`), parse(`${flag}=false`)]).toEqual([
        "true",
        undefined,
        undefined,
      ]);
      expect(() => parse(flag, `--no-${name}`)).toThrow(`${flag} is given more than once`);
      continue;
    }
    expect(parse(flag, "a", `${flag}=a`)).toBe("a");
    if (joinRepeats === undefined)
      expect(() => parse(flag, "a", flag, "b")).toThrow(`${flag} is given more than once`);
    else expect(parse(flag, "a,b", flag, "b,c")?.split(",").toSorted()).toEqual(["a", "b", "c"]);
    for (const args of [[flag], [flag, ""], [`${flag}=`], [flag, "--json"], [flag, "--no-json", "a"]])
      expect(() => parse(...args)).toThrow(`${flag} needs a value`);
    expect(() => parse(`--no-${name}`)).toThrow("unknown option");
  }
});

test.each(EACH_COMMAND)(
  "I1: `raftkv %s` refuses surplus arguments, and text that is not UTF-8",
  async (_, real) => {
    const command = defineCommand({
      name: real.name,
      summary: "",
      arguments: lenient(real.arguments),
      options: lenient(real.options),
      run: async () => successResult("", {}),
    });
    const args = Object.keys(real.arguments).map(() => "a");
    await expect(command.run([...args, ""])).rejects.toThrow('unexpected argument ""');
    for (const [at, name] of Object.keys(real.arguments).entries())
      await expect(command.run(args.with(at, "a\uFFFD"))).rejects.toThrow(
        `${name.toUpperCase()} must be UTF-8`,
      );
    for (const [name, { valueNameInHelp }] of Object.entries(real.options)) {
      if (valueNameInHelp === null) continue;
      await expect(command.run([...args, `--${name}=\uFFFD`])).rejects.toThrow(`--${name} must be UTF-8`);
    }
  },
);

test.each([
  ["bench", "--servers a:1 --servers b:1", { servers: "a:1,b:1" }],
  [
    "member update",
    "--peer-urls http://a:1 --peer-urls http://b:1",
    { "peer-urls": "http://a:1,http://b:1" },
  ],
  ["follow takeover", "--stopped a --stopped b --abort=false", { stopped: "a,b" }],
  [serverCommand.name, "--peers 0=a:1 --peers 1=b:1", { peers: "0=a:1,1=b:1" }],
  [
    serverCommand.name,
    "--join a:1 --join b:1 --via 0=a:1 --via 1=b:1",
    { join: "a:1,b:1", via: "0=a:1,1=b:1" },
  ],
  [serverCommand.name, "--member-names a --member-names b", { "member-names": "a,b" }],
  [frontendCommand.name, "--http-hosts a --http-hosts b", { "http-hosts": "a,b" }],
  ["list", "--prefix=--x", { prefix: "--x" }],
])("`raftkv %s %s` means %j", (name, line, given) => {
  expect(split(name, line).given).toEqual(given);
});

test.each(["--address", "--endpoints"])(
  "two values of %s are refused, because they may name two clusters",
  (flag) => {
    expect(() => split("get", `${flag} a:1 ${flag} b:1`)).toThrow("more than once");
  },
);

test("arguments keep their order around options, and may begin with a dash only after --", () => {
  expect(split("put", "a --json - --ttl -5 c --no-base64 d -- -e --ttl")).toEqual({
    given: { json: "true", ttl: "-5" },
    positionals: ["a", "-", "c", "d", "-e", "--ttl"],
  });
  for (const line of ["-5", "--json -5", "--ttl 1 -5"])
    expect(() => split("put", line)).toThrow("unknown option -5");
});

test("the error for a repeated option shows no password", () => {
  expect(() => split("get", "--user a:secret --user b:secret")).toThrow(/^(?!.*secret)--user is given/);
});
