import { createPrivateKey } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t from 'tap'
import { normalizePEM, readTextFile, trimAndUnquote } from '../../../lib/common/disk/text-files.js'

const tls = join(import.meta.dirname, '../../fixtures/tls')
const key = readFileSync(join(tls, 'one.key'), 'utf8')
const fingerprint = (pem: string | Uint8Array): string => {
  const text = typeof pem === 'string' ? pem : Buffer.from(pem)
  return createPrivateKey(text).export({ type: 'pkcs8', format: 'der' }).toString('hex')
}

t.test('a PEM key is read the same in every form that editors and shells produce', async (t) => {
  const forms: Record<string, string> = {
    'a byte-order mark': `\uFEFF${key}`,
    'line ends of Windows': key.replaceAll('\n', '\r\n'),
    'line ends of old Macs': key.replaceAll('\n', '\r'),
    'one line with \\n in it': `"${key.replaceAll('\n', String.raw`\n`)}"`,
    'one line with blanks in it': key.replaceAll('\n', ' '),
    indented: key.replaceAll(/^/gm, '    '),
    'notes beside it': `Name: one\n${key}\n`,
  }
  for (const [form, text] of Object.entries(forms)) t.equal(fingerprint(normalizePEM(text)), fingerprint(key), form)
  const file = join(t.testdir(), 'key')
  const files = { 'UTF-8': Buffer.from(key), 'UTF-16': Buffer.from(`\uFEFF${key}`, 'utf16le') }
  for (const [form, bytes] of Object.entries(files)) {
    t.equal(fingerprint(normalizePEM(bytes)), fingerprint(key), form)
    await writeFile(file, bytes)
    t.equal(await readTextFile(file), key, `${form} in a file`)
  }
  await writeFile(file, Buffer.from(`Büro\n${key}`, 'latin1'))
  t.equal(fingerprint(normalizePEM(await readTextFile(file))), fingerprint(key), 'notes in another encoding')
})

t.test('multiple certificates in one string stay separate', async (t) => {
  const both = ['one.pem', 'authority.pem'].map((name) => readFileSync(join(tls, name), 'utf8')).join('')
  t.equal(normalizePEM(both.replaceAll('\n', '\r')), both)
  t.equal(normalizePEM(both.replaceAll('\n', ' ')), both)
})

t.test('normalizePEM() does not turn a commented-out or indented CA certificate into a valid one', async (t) => {
  const read = (name: string): string => readFileSync(join(tls, name), 'utf8')
  const [one, other] = [read('one.pem'), read('authority.pem')]
  for (const mark of ['# ', '#', '  ', '// ']) {
    const given = one + other.replaceAll(/^(?=.)/gm, mark)
    t.equal(normalizePEM(given), given, JSON.stringify(mark))
    if (mark.trim() !== '') t.equal(normalizePEM(given.replaceAll('\n', '\r')), one)
  }
})

t.test('valid PEM and other text are returned unchanged, and binary data is rejected', async (t) => {
  for (const given of [key, Buffer.from(key), '', 'no key']) t.equal(normalizePEM(given), String(given))
  t.throws(() => normalizePEM(Buffer.from(key, 'utf16le')), { code: 'ERR_OPTION', message: /UTF-16 without a byte/ })
})

t.test('surrounding whitespace and matching quotes are removed, but unmatched quotes are kept', async (t) => {
  for (const text of ['"a b"', ' a b\r\n', '\uFEFFa b', "'a b'\n"]) {
    t.equal(trimAndUnquote(text), 'a b', JSON.stringify(text))
  }
  for (const text of ['"a', "a'", '"a\'', '']) t.equal(trimAndUnquote(text), text)
})
