/** `raftkv completion`: scripts that complete commands and options, generated from their definitions. */
import { oneOf } from "../../base/config/value-reader.ts";
import { argument, defineCommand, spellingsOf, type CliCommand } from "../shared/command.ts";
import { successResult } from "../shared/result.ts";
import { shellEscape } from "../../health/command-text.ts";
import { IGNORED_CONNECTION_OPTIONS } from "../shared/connection/connection-options.ts";

/**
 * The completions for a command line that matches `precedingArgsGlob`. The first matching rule wins. Without a match, file names
 * are completed.
 */
interface CompletionRule {
  /**
   * A shell glob that is matched against the arguments before the cursor, each followed by a space. If the user is
   * typing a flag, "-" is appended. For example, `raftkv member add --a` is matched as "member add -".
   */
  readonly precedingArgsGlob: string;
  readonly choices: readonly (readonly [word: string, description: string])[];
}

const SCRIPT_BUILDERS = { bash: bashScript, zsh: zshScript, fish: fishScript };

export function completionCommand(commands: () => readonly CliCommand[]): CliCommand {
  return defineCommand({
    name: "completion",
    summary: "Print a script that completes commands and options in a shell",
    arguments: { shell: argument(oneOf(["bash", "zsh", "fish"]), "bash, zsh or fish") },
    sharedOptions: IGNORED_CONNECTION_OPTIONS,
    examples: [
      "completion bash > ~/.local/share/bash-completion/completions/raftkv",
      "completion zsh > /usr/local/share/zsh/site-functions/_raftkv",
      "completion fish > ~/.config/fish/completions/raftkv.fish",
    ],
    async run({ shell }) {
      const script = SCRIPT_BUILDERS[shell](buildCompletionRules(commands()));
      return successResult(script, { script });
    },
  });
}

function buildCompletionRules(commands: readonly CliCommand[]): readonly CompletionRule[] {
  const named = commands.filter(({ name }) => /^\w/.test(name));
  const groups = [...Map.groupBy(named, ({ name }) => name.replace(/ .*/, ""))];
  const firstWords = groups.map(([word, group]) => {
    const contents = group.map(({ name, summary }) => (name === word ? summary : name));
    return [word, contents.join(", ")] as const;
  });
  const secondWords = groups
    .filter(([, group]) => group.some(({ name }) => name.includes(" ")))
    .map(([word, group]): CompletionRule => {
      const choices = group.map(({ name, summary }) => [name.replace(/.* /, ""), summary] as const);
      return { precedingArgsGlob: `${word} `, choices };
    });
  // The default command, which runs a frontend, has an empty name. Its pattern matches every option, so it must come
  // last.
  const options = commands
    .flatMap((command) => spellingsOf(command.name).map((name) => ({ name, options: command.options })))
    .toSorted((a, b) => b.name.length - a.name.length)
    .map(({ name, options }): CompletionRule => {
      const choices = Object.entries(options).map(([option, { help }]) => [`--${option}`, help] as const);
      return {
        precedingArgsGlob: `${name} *-`.trim(),
        choices: [...choices, ["--help", "Explain the command"]],
      };
    });
  return [{ precedingArgsGlob: "", choices: firstWords }, ...secondWords, ...options];
}

function bashScript(rules: readonly CompletionRule[]): string {
  return `_raftkv() {
  local word typed= choices=()
  for word in "\${COMP_WORDS[@]:1:COMP_CWORD-1}"; do typed+="$word "; done
  [[ $2 == -* ]] && typed+=-
${caseStatement(rules, (word) => word)}
  COMPREPLY=($(compgen -W "\${choices[*]}" -- "$2"))
}
complete -o default -F _raftkv raftkv`;
}

function zshScript(rules: readonly CompletionRule[]): string {
  return `#compdef raftkv
  local word typed= choices=()
  for word in $words[2,CURRENT-1]; do typed+="$word "; done
  [[ $PREFIX == -* ]] && typed+=-
${caseStatement(rules, (word, description) => shellEscape(`${word}:${description}`))}
  _describe raftkv choices || _files`;
}

function fishScript(rules: readonly CompletionRule[]): string {
  const cases = rules.map(({ precedingArgsGlob, choices }) => {
    return `    case '${precedingArgsGlob}'; printf '%s\\t%s\\n' ${choices.flat().map(shellEscape).join(" ")}`;
  });
  return `function __raftkv_choices
  set -l typed ''
  for word in (commandline -opc)[2..]; set typed "$typed$word "; end
  string match -q -- '-*' (commandline -ct); and set typed "$typed-"
  switch $typed
${cases.join("\n")}
    case '*'; __fish_complete_path (commandline -ct)
  end
end
complete -c raftkv -f -a '(__raftkv_choices)'`;
}

/** Returns a `case` statement for bash and zsh that sets the shell variable `choices`. */
function caseStatement(
  rules: readonly CompletionRule[],
  format: (word: string, description: string) => string,
): string {
  const cases = rules.map(({ precedingArgsGlob, choices }) => {
    const words = choices.map((choice) => format(...choice));
    return `    ${precedingArgsGlob.split("*").map(shellEscape).join("*")}) choices=(${words.join(" ")}) ;;`;
  });
  return ["  case $typed in", ...cases, "  esac"].join("\n");
}
