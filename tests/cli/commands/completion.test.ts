import { expect } from "bun:test";
import { runCommandLine } from "../../../src/cli/command-line.ts";
import { needsProgram } from "../../needs.ts";

/** Programs that print the choices for the command line in LINE, with the script on stdin. Without a terminal, zsh has no completion system. */
const SHELLS = {
  bash: `eval "$(cat)"; COMP_WORDS=(\${LINE}x); COMP_CWORD=$((\${#COMP_WORDS[@]} - 1))
    _raftkv raftkv "\${LINE##* }"; printf '%s\\n' "\${COMPREPLY[@]}"`,
  zsh: `_describe() { print -l -- \${(M)choices:#$PREFIX*} }
    words=("\${(@s: :)LINE}"); CURRENT=$#words; PREFIX=$words[-1]; eval "$(cat)"`,
  fish: `source; complete -C $LINE`,
};

for (const [shell, program] of Object.entries(SHELLS)) {
  needsProgram(shell).test(`${shell} completes commands, and the options of each`, async () => {
    const result = await runCommandLine(["completion", shell]);
    const stdin = Buffer.from(result.kind === "done" ? String(result.output.stdout) : "");
    const choices = (typed: string) => {
      const env = { ...Bun.env, LINE: `raftkv ${typed}` };
      const { stdout, stderr } = Bun.spawnSync([shell, "-c", program], { env, stdin });
      return `${stderr}${stdout}`.match(/^[\w-]+/gm)?.toSorted();
    };
    expect(choices("mem")).toEqual(["member"]);
    expect(choices("snapshot ")).toEqual(["restore", "save"]);
    expect(choices("member add 3 --non")).toEqual(["--non-voter"]);
    expect(choices("put k --cac")).toEqual(["--cacert"]);
    expect(choices("rm k --pre")).toEqual(["--prefix"]);
    expect(choices("--sta")).toEqual(["--start", "--state-dir"]);
    expect(choices("--mode server --sta")).toEqual(["--state-dir"]);
  });
}
