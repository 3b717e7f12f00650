import { expect, test } from "bun:test";
import { readEnvFile } from "../../../../../src/backup/apply/env-file.ts";
import { Template } from "../../../../../src/cli/commands/keys/render/template.ts";

function render(text: string, keys: Record<string, string | Buffer> = {}): string {
  const map = new Map(Object.entries(keys).map(([key, value]) => [key, Buffer.from(value)]));
  return new Template("t", text, ["/a/"]).render(map).toString();
}

const LOOP = '{% assign all = "/a/" | list %}{% for each in all %}';

test.each<[string, Record<string, string | Buffer>, string]>([
  ['{{ "/a/x" | key }}\r\n', { "/a/x": "<é> {{ 1 }}\n" }, "<é> {{ 1 }}\n\r\n"],
  ['{{ "/a/x" | key: "80" }}', {}, "80"],
  ['{{ "/a/x" | key: "80" }}', { "/a/x": "" }, ""],
  [
    `${LOOP}{{ each.key }} {{ each.name }}={{ each.value }};{% endfor %}`,
    { "/a/y": "2", "/a/x": "1" },
    "/a/x x=1;/a/y y=2;",
  ],
  [`${LOOP}{{ each.name }}{% endfor %}`, { "/a/binary": Buffer.of(0xff) }, "binary"],
  [
    '{% assign o = "/a/x" | key | parse_json %}{{ o.id }} {{ o.n | plus: 1 }} {{ o | json }}',
    { "/a/x": '{"id":9007199254740993,"v":1.10,"n":2}' },
    '9007199254740993 3 {"id":9007199254740993,"v":1.10,"n":2}',
  ],
  [
    '{% assign l = "/a/x" | key | parse_json %}{{ l | sort | join: " " }}',
    { "/a/x": "[10.0, 2.50, 1]" },
    "1 2.50 10.0",
  ],
  [
    '{% assign l = "/a/x" | key | parse_json %}{% for n in l %}{% if n == 1 %}={% elsif n > l[0] %}>{% else %}<{% endif %}{% endfor %}',
    { "/a/x": "[2.0, 1.0, 1e0, 10.0, 0.50]" },
    "<==><",
  ],
  [
    '{% assign l = "/a/x" | key | parse_json %}{% for n in l %}{% if n == l[0] %}={% else %}!{% endif %}{% endfor %}',
    { "/a/x": "[12345678901234567891, 12345678901234567891, 12345678901234567892]" },
    "==!",
  ],
  ['{% for each in "a|b" %}{{ each }}{% endfor %}', {}, "a|b"],
])("%j renders", (text, keys, expected) => {
  expect(render(text, keys)).toBe(expected);
});

test.each<[string, Record<string, string | Buffer>, string]>([
  ['{{ "/a/x" | key }}', {}, 'the key "/a/x" does not exist'],
  ['{{ "/b/x" | key: "80" }}', {}, "under no prefix"],
  ['{{ "/" | list }}', {}, "under no prefix"],
  ['{{ "/a/x" | key }}', { "/a/x": Buffer.of(0xff) }, "is not UTF-8"],
  [`${LOOP}{{ each.name }}{% endfor %}`, { "/a/\udcff": "" }, "is not UTF-8"],
  ['{{ "/a/x" | key | shell }}', { "/a/x": "a\0b" }, "NUL"],
  ['{% for each in "/a/" | list %}{{ each }}{% endfor %}', {}, "a for loop takes no filter"],
  [
    '{% assign all = "/a/" | list %}{% for each in all | where: "value", "up" %}{% endfor %}',
    {},
    "a for loop takes no filter",
  ],
  ["{{ port }}", {}, "undefined variable: port"],
  ['{{ "x" | shel }}', {}, "undefined filter: shel"],
  ["{% if true %}", {}, "not closed"],
  ['{% include "package.json" %}', {}, "package.json"],
  ['{% assign s = "x" %}{{ s.constructor }}', {}, "undefined variable"],
])("%j is refused", (text, keys, message) => {
  expect(() => render(text, keys)).toThrow(message);
});

test.each(["", "plain", "two words", "it's", "$HOME `id` \\n", 'it\'s "$HOME" `id` \\', "a\nb\n", "# é"])(
  "the quoted value %j reads back",
  (value) => {
    const quoted = (filter: string) => render(`{{ "/a/x" | key | ${filter} }}`, { "/a/x": value });
    expect(JSON.parse(quoted("json"))).toBe(value);
    expect(readEnvFile(`X=${quoted("dotenv")}\n`)[0]?.value).toBe(Buffer.from(value).toString("latin1"));
    for (const filter of ["shell", "dotenv"])
      expect(Bun.spawnSync(["sh", "-c", `X=${quoted(filter)}\nprintf %s "$X"`]).stdout.toString()).toBe(
        value,
      );
  },
);
