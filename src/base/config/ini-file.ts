/**
 * The form of config.ini. Each line is one of
 *
 *   [Section]
 *   key = value        ; a comment
 *   key: "value"
 *   ; a comment, or # a comment
 *
 * The first setting of a section may follow its header on the same line. Letter case does not matter in names.
 */
import { RaftKvError } from "../errors.ts";
import { escapeUnprintable } from "../observability/printable.ts";

export interface IniSetting {
  /** The section name, or "" for a setting before the first section header. */
  readonly section: string;
  readonly key: string;
  readonly value: string;
}

const BLANK_OR_COMMENT_LINE = /^\s*(?:[;#]|$)/;
const SECTION_HEADER_PATTERN = /^\s*\[([^[\]]*)\](.*)$/s;
const SETTING_LINE_PATTERN = /^\s*([^=:]*[^=:\s])\s*[=:]\s*(.*?)\s*$/;
const QUOTED_VALUE_PATTERN = /^(["'])(.*?)\1\s*(?:[;#].*)?$/;
const COMMENT_AFTER_VALUE = /(?:^|\s+)[;#].*$/;
const MAX_ERROR_QUOTE_LENGTH = 100;

/**
 * Returns the settings in the order of the file. `path` is used only in error messages.
 *
 * @throws RaftKvError "invalidArgument" if a line is malformed, or a key appears twice in one section.
 */
export function parseIniText(text: string, path: string): readonly IniSetting[] {
  const settings: IniSetting[] = [];
  let section = "";
  for (const line of text.replace(/^\uFEFF/, "").split(/\r\n|\n|\r/)) {
    const [, header = section, rest = line] = SECTION_HEADER_PATTERN.exec(line) ?? [];
    section = header.trim();
    if (BLANK_OR_COMMENT_LINE.test(rest)) continue;
    const [, key, value] = SETTING_LINE_PATTERN.exec(rest) ?? [];
    if (key === undefined || value === undefined) {
      throw invalidLineError(
        path,
        qualifiedKey(section, quoteForError(rest.trim())),
        '"key = value" or "[Section]"',
      );
    }
    const setting = {
      section,
      key,
      value: QUOTED_VALUE_PATTERN.exec(value)?.[2] ?? value.replace(COMMENT_AFTER_VALUE, ""),
    };
    if (findSetting(settings, section, key) !== null)
      throw invalidIniSettingError(path, setting, "every key once");
    settings.push(setting);
  }
  return settings;
}

export function findSetting(
  settings: readonly IniSetting[],
  section: string,
  key: string,
): IniSetting | null {
  return (
    settings.find(
      (setting) => equalsIgnoringCase(setting.section, section) && equalsIgnoringCase(setting.key, key),
    ) ?? null
  );
}

export function equalsIgnoringCase(a: string, b: string): boolean {
  return a.toLowerCase() === b.toLowerCase();
}

/** Returns the error for a bad value: one line with the file, section, key, value and what was expected. */
export function invalidIniSettingError(
  path: string,
  { section, key, value }: IniSetting,
  expected: string,
): RaftKvError {
  return invalidLineError(path, `${qualifiedKey(section, key)} = ${quoteForError(value)}`, expected);
}

function invalidLineError(path: string, what: string, expected: string): RaftKvError {
  const line = `${path}: ${what}: expected ${expected}`;
  return new RaftKvError("invalidArgument", escapeUnprintable(line));
}

function qualifiedKey(section: string, key: string): string {
  return section === "" ? key : `[${section}] ${key}`;
}

function quoteForError(value: string): string {
  const text = escapeUnprintable(JSON.stringify(value)).slice(1, -1);
  return text.length > MAX_ERROR_QUOTE_LENGTH ? `"${text.slice(0, MAX_ERROR_QUOTE_LENGTH)}…"` : `"${text}"`;
}
