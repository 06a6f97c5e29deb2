import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t from 'tap'
import { readSettings } from '../../../lib/common/disk/settings.js'

const settings = { cluster: 'büro', seeds: ['a:1', 'b:2'] }
const json = JSON.stringify(settings, null, 2)

/** `utf16` and `latin1` encode a string in an encoding other than UTF-8. */
const utf16 = (text: string): Buffer => Buffer.from(text, 'utf16le')
const latin1 = (text: string): Buffer => Buffer.from(text, 'latin1')

t.test('reads the same settings from every encoding and syntax variant that editors produce', async (t) => {
  const file = join(t.testdir(), 'settings.json')
  const forms: Record<string, string | Buffer> = {
    clean: json,
    'a byte-order mark': `\uFEFF${json}`,
    'line ends of Windows': json.replaceAll('\n', '\r\n'),
    'line ends of old Macs': json.replaceAll('\n', '\r'),
    'UTF-16': utf16(`\uFEFF${json}`),
    'UTF-16, the other way round': utf16(`\uFEFF${json}`).swap16(),
    comments: `// ours\n${json.replace(',', ', /* and */')}`,
    'a path in a comment': `// it's "D:\\data", cluster: {\n${json}`,
    'trailing commas': json.replace('\n  ]\n', ',\n  ],\n'),
    'single quotes': json.replaceAll('"', "'"),
    'a comment in another encoding': latin1(`// für alle\n${json.replace('ü', '\\u00fc')}`),
  }
  for (const [form, content] of Object.entries(forms)) {
    await writeFile(file, content)
    t.strictSame(await readSettings(file), settings, form)
  }
})

t.test('a file that cannot be read as written is rejected with the cause, and without the value', async (t) => {
  const file = join(t.testdir(), 'settings.json')
  const { raw } = String
  const backslashes = [raw`^SECRET\d+$`, raw`\bword\b`, raw`D:\backup`, raw`C:\users`, raw`\\a\share`, 'D:\\data\\']
  const cases: readonly (readonly [content: string | Buffer, cause: string])[] = [
    [latin1(json), ', line 2: the text is not valid UTF-8: save the file as UTF-8'],
    [latin1(json.replace('ü', 'u').replace(' ', '\u00A0')), ', line 2: the text is not valid UTF-8'],
    [utf16(json), ' must be text, got .* UTF-16 without a byte order mark: save it as UTF-8'],
    [utf16(json).swap16(), ' must be text'],
    [json.replace(',', ''), ': invalid character .* at 3:3'],
    ['\uFEFF \n', ' is empty'],
    ['{ "network": ["a", 12345678901234567890] }', ', line 1: an integer .* put it in quotes'],
    ['{ "network": "SECRET",\r a: {},\r network: "b" }', ', line 3: the key "network" appears twice'],
    ...backslashes.map((text) => [`{\r\n"network": "${text}" }`, ', line 2: a single backslash'] as const),
  ]
  for (const [content, cause] of cases) {
    await writeFile(file, content)
    const message = new RegExp(`^(?!.*(SECRET|4567890)).*settings\\.json${cause}`)
    await t.rejects(readSettings(file), { code: 'ERR_OPTION', message }, cause)
  }
  await t.rejects(readSettings(t.testdirName), { code: 'ERR_OPTION', message: /must be a file, got a directory/ })
  await t.rejects(readSettings(`${file}.not`), { code: 'ENOENT' })
})

t.test('reads valid escapes, numbers and nested keys as JSON does', async (t) => {
  const file = join(t.testdir(), 'settings.json')
  const text = 'a\n\t"b"\u0001 // 12345678901234567890 { "size": '
  const content = { data: 'D:\\data\\new\\', text, list: [{ size: 1 }, { size: 2 }], size: 2 ** 53 }
  await writeFile(file, JSON.stringify(content))
  t.strictSame(await readSettings(file), content)
})
