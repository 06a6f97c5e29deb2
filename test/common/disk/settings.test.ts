import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t from 'tap'
import { readSettings } from '../../../lib/common/disk/settings.js'
import { captureWarnings } from '../../fixtures/warnings.js'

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
    'UTF-16 without its mark': utf16(json),
    'UTF-16, the other way round': utf16(`\uFEFF${json}`).swap16(),
    'UTF-16, the other way round, without its mark': utf16(json).swap16(),
    comments: `// ours\n${json.replace(',', ', /* and */')}`,
    'trailing commas': json.replace('\n  ]\n', ',\n  ],\n'),
    'single quotes': json.replaceAll('"', "'"),
    'a comment in another encoding': latin1(`// für alle\n${json.replace('ü', '\\u00fc')}`),
  }
  for (const [form, content] of Object.entries(forms)) {
    await writeFile(file, content)
    t.strictSame(await readSettings(file), settings, form)
  }
})

t.test('a non-UTF-8 value is read, with a warning that gives the file and line', async (t) => {
  const file = join(t.testdir(), 'settings.json')
  for (const text of [json, json.replaceAll('\n', '\r\n')]) {
    await writeFile(file, latin1(text))
    t.strictSame(await captureWarnings(() => readSettings(file)), [
      `${file} must be UTF-8, got byte 0xFC on line 2: save it as UTF-8`,
    ])
  }
})

t.test('errors for invalid settings give the file and, where possible, the line and the fix', async (t) => {
  const file = join(t.testdir(), 'settings.json')
  const faults: readonly [content: string | Buffer, message: RegExp][] = [
    [latin1(json.replace(',', '')), /settings\.json must be UTF-8, got byte 0xFC on line 2: save it as UTF-8$/],
    [json.replace(',', ''), /settings\.json: invalid character .* at 3:3$/],
    [' \n', /settings\.json must contain an object, got nothing$/],
    [Buffer.alloc((16 << 20) + 1), /settings\.json must be at most 16777216 bytes$/],
  ]
  for (const [content, message] of faults) {
    await writeFile(file, content)
    await t.rejects(readSettings(file), { code: 'ERR_OPTION', message })
  }
  await t.rejects(readSettings(`${file}.not`), { code: 'ENOENT' })
})

t.test('encoding errors outside the requested part of a settings file are ignored', async (t) => {
  const file = join(t.testdir(), 'package.json')
  await writeFile(file, latin1('{ "author": "Jürgen", "wanted": 7 }'))
  t.equal(await readSettings(file, (content) => (content as { wanted: number }).wanted), 7)
})

t.test('a single backslash in a regex or Windows path is read literally, with a warning', async (t) => {
  const file = join(t.testdir(), 'settings.json')
  const { raw } = String
  for (const meant of [
    raw`^log\d+$`,
    raw`\bword\b`,
    raw`^a\.b\n$`,
    raw`D:\data\telepathine`,
    raw`C:\temp\new`,
    raw`C:\users\x41`,
    raw`.\temp`,
    raw`\\server\share\tmp`,
  ]) {
    await writeFile(file, `{ // it's "ours"\r\n  "value": "${meant}" }`)
    const warnings = await captureWarnings(async () => t.strictSame(await readSettings(file), { value: meant }))
    t.match(warnings, [/settings\.json, line 2: a single backslash is read literally; write it as \\\\/], meant)
  }
  await writeFile(file, raw`{ "data": "var\tmp", "mixed": "a\\.b\d\u00fc" }`)
  await captureWarnings(async () => t.strictSame(await readSettings(file), { data: raw`var\tmp`, mixed: raw`a\.b\dü` }))
  await writeFile(file, raw`{ "persistShared": "state\new" }`)
  await captureWarnings(async () => t.strictSame(await readSettings(file), { persistShared: raw`state\new` }))
  await writeFile(file, raw`{ "data": "D:\data\" }`)
  await captureWarnings(() =>
    t.rejects(readSettings(file), /at 1:\d+; write a backslash before a closing quote as \\\\$/),
  )
})

t.test('reads valid escapes and numbers as JSON does, without a warning', async (t) => {
  const file = join(t.testdir(), 'settings.json')
  const content = { data: 'D:\\data\\new', text: 'a\n\t"b"\u0001 // 12345678901234567890', size: 2 ** 53 }
  await writeFile(file, JSON.stringify(content))
  t.strictSame(await captureWarnings(async () => t.strictSame(await readSettings(file), content)), [])
})

t.test('an integer with too many digits is read as a string, with a warning that omits its value', async (t) => {
  const file = join(t.testdir(), 'settings.json')
  const token = '12345678901234567890'
  await writeFile(file, `{ "token": ${token} }`)
  t.strictSame(await captureWarnings(async () => t.strictSame(await readSettings(file), { token })), [
    `${file}, line 1: an integer with too many digits for a number is read as a string; put it in quotes`,
  ])
})

t.test('the network and cluster settings are not corrected, because all peers must parse them alike', async (t) => {
  const file = join(t.testdir(), 'settings.json')
  const { raw } = String
  for (const [written, read] of [
    [raw`"C:\temp\new"`, 'C:\temp\new'],
    [raw`'a\b\q'`, 'a\bq'],
    ['12345678901234567890', 12345678901234567000],
  ] as const) {
    await writeFile(file, raw`{ "network": ["a", ${written}], cluster: ${written}, "data": "D:\\data" }`)
    const expected = { network: ['a', read], cluster: read, data: raw`D:\data` }
    const warnings = await captureWarnings(async () => t.strictSame(await readSettings(file), expected))
    t.match(warnings, [/line 1: network is not read as written/, /line 1: cluster is not read as written/], written)
  }
})
