import { generateKeyPairSync } from 'node:crypto'
import { existsSync } from 'node:fs'
import { chmod, mkdir, readFile, stat, symlink, utimes, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { gzipSync } from 'node:zlib'
import t, { type Test } from 'tap'
import type { Manifest } from '../../../lib/apps/bundle/manifest.js'
import { packApp } from '../../../lib/apps/bundle/pack.js'
import { unpack } from '../../../lib/apps/bundle/unpack.js'
import { deployApp } from '../../../lib/apps/rollout/deploy.js'
import { long } from '../../fixtures/long.js'
import { previousRelease, releasedPackage } from '../../fixtures/release.js'
import { tempFolder } from '../fixtures/archive.js'
import { deployKeys } from '../fixtures/keys.js'
import { isWindows } from '../../fixtures/platform.js'

async function write(folder: string, files: Readonly<Record<string, string | Buffer>>): Promise<void> {
  for (const [path, text] of Object.entries(files)) {
    await mkdir(dirname(join(folder, path)), { recursive: true })
    await writeFile(join(folder, path), text)
  }
}

/** Packs a directory, then unpacks it as another peer would. */
async function roundTrip(t: Test, folder: string, unpackIt = unpack) {
  const packed = await packApp(folder)
  t.teardown(() => packed[Symbol.asyncDispose]())
  const to = join(await tempFolder(t), 'tree')
  await unpackIt(packed.archive, to, { app: 'zoo', version: 1, cluster: 'x', ...packed })
  return { packed, to, read: (path: string) => readFile(join(to, path), 'utf8') }
}

t.test('packs an app with its dependencies and excludes secrets', async (t) => {
  const folder = await tempFolder(t)
  await write(folder, {
    'counter.js': 'code',
    'data/table.json': '{}',
    'node_modules/dep/index.js': 'dep',
    'node_modules/@a/b/x.js': 'b',
    'node_modules/.bin/tool': 'no',
    '.env': 'SECRET',
    '.env.local': 'SECRET',
    '.npmrc': 'SECRET',
    '.git/config': 'no',
    'data/.env': 'SECRET',
    id_rsa: 'SECRET',
    '.hidden': 'kept',
    'run.sh': '#!/bin/sh',
  })
  await chmod(join(folder, 'run.sh'), 0o755)
  const { packed, to, read } = await roundTrip(t, folder)
  t.equal(packed.files, 6)
  t.equal(await read('node_modules/dep/index.js'), 'dep')
  t.equal(await read('node_modules/@a/b/x.js'), 'b')
  t.equal(await read('.hidden'), 'kept')
  if (!isWindows) t.equal((await stat(join(to, 'run.sh'))).mode & 0o100, 0o100)
  await packed[Symbol.asyncDispose]()
  t.notOk(existsSync(packed.archive))
})

t.test('packs generated packages, empty directories and hoisted dependencies, and lists exclusions', async (t) => {
  const root = await tempFolder(t)
  await write(root, {
    'app/w.js': 'code',
    'app/package.json': '{ "dependencies": { "a": "1" } }',
    'app/node_modules/.prisma/client/index.js': 'generated',
    'app/node_modules/single.js': 'single',
    'app/node_modules/.bin/tool': 'no',
    'node_modules/a/package.json': '{ "dependencies": { "b": "1" } }',
    'node_modules/b/package.json': '{ "dependencies": { "a": "1" } }',
    'node_modules/unrelated/index.js': 'no',
  })
  await mkdir(join(root, 'app/data/uploads'), { recursive: true })
  const { packed, to, read } = await roundTrip(t, join(root, 'app'))
  t.equal(await read('node_modules/.prisma/client/index.js'), 'generated')
  t.equal(await read('node_modules/single.js'), 'single')
  t.match(await read('node_modules/b/package.json'), /"a"/)
  t.ok((await stat(join(to, 'data/uploads'))).isDirectory())
  t.strictSame([packed.files, packed.leftOut], [6, ['node_modules/.bin']])
})

t.test('excludes files that contain the signing key in any encoding, but keeps other keys', async (t) => {
  const key = generateKeyPairSync('ed25519').privateKey
  const privateKey = String(key.export({ type: 'pkcs8', format: 'pem' }))
  const other = String(generateKeyPairSync('ed25519').privateKey.export({ type: 'pkcs8', format: 'pem' }))
  const der = key.export({ type: 'pkcs8', format: 'der' })
  const wrapped = (text: string): string => btoa(text).replaceAll(/.{76}/g, '$&\r\n')
  const leaks = {
    copy: privateKey,
    der,
    hex: der.toString('hex'),
    json: JSON.stringify({ privateKey }).replaceAll('/', String.raw`\/`),
    jwk: JSON.stringify(key.export({ format: 'jwk' })),
    url: encodeURIComponent(privateKey),
    wide: Buffer.from(privateKey, 'utf16le'),
    gzip: gzipSync(`backup of ${privateKey}`),
    [`${'long/'.repeat(60)}ü`]: privateKey,
    ...Object.fromEntries(Array.from({ length: 57 }, (_, n) => [`env${n}`, wrapped('='.repeat(n) + privateKey)])),
  }
  const folder = await tempFolder(t)
  const kept = { 'w.js': 'code', 'jwt.pem': other, [`${'x'.repeat(150)}/y`]: 'long' }
  await write(folder, { ...kept, ...leaks })
  const signing = { app: 'zoo', version: 1, cluster: 'x', privateKey }
  await using told = await packApp(folder, { privateKey })
  t.strictSame([told.files, told.leftOut], [3, Object.keys(leaks).sort()])
  t.match(JSON.parse(deployApp(told, signing).signed.text), { sha256: told.sha256 })

  await using oneLine = await packApp(folder, { privateKey: privateKey.replaceAll('\n', ' ') })
  t.equal(oneLine.sha256, told.sha256, 'a key on one line is found too')

  for (const name of ['copy', 'der', 'gzip'] as const) {
    const source = await tempFolder(t)
    await write(source, { ...kept, [name]: leaks[name] })
    await using untold = await packApp(source)
    t.throws(() => deployApp(untold, signing), { code: 'ERR_DENIED', message: /contains its signing key/ }, name)
    t.ok(deployApp(untold, { ...signing, privateKey: deployKeys().privateKey }))
  }
})

t.test('produces identical archives for identical contents', async (t) => {
  const hashes = await Promise.all(
    [1, 2].map(async (n) => {
      const folder = await tempFolder(t)
      await write(folder, n === 1 ? { b: '1', a: '2' } : { a: '2', b: '1' })
      await utimes(join(folder, 'a'), n, n)
      const packed = await packApp(folder)
      await packed[Symbol.asyncDispose]()
      return packed.sha256
    }),
  )
  t.equal(hashes[0], hashes[1])
})

t.test('replaces symlinks with their targets', async (t) => {
  const folder = await tempFolder(t)
  const elsewhere = await tempFolder(t)
  await write(elsewhere, { 'index.js': 'linked', 'node_modules/own/index.js': 'own' })
  await write(folder, { 'a.js': 'a', 'lib/x.js': 'x' })
  await mkdir(join(folder, 'node_modules'))
  await symlink(elsewhere, join(folder, 'node_modules/linked'))
  await symlink('a.js', join(folder, 'b.js'))
  await symlink('lib', join(folder, 'again'))
  const { read, packed } = await roundTrip(t, folder)
  t.equal(await read('node_modules/linked/index.js'), 'linked')
  t.equal(await read('node_modules/linked/node_modules/own/index.js'), 'own')
  t.equal(await read('b.js'), 'a')
  t.equal(await read('again/x.js'), 'x')
  t.equal(packed.files, 6)
})

t.test('preserves dependency resolution for packages in a pnpm store, even with cycles', async (t) => {
  const folder = await tempFolder(t)
  const store = 'node_modules/.pnpm'
  await write(folder, {
    'app.js': '',
    [`${store}/a@1/node_modules/a/index.js`]: 'a',
    [`${store}/b@1/node_modules/b/index.js`]: 'b1',
    [`${store}/b@2/node_modules/b/index.js`]: 'b2',
  })
  const link = (to: string, from: string) => symlink(join(folder, store, to), join(folder, from))
  await link('a@1/node_modules/a', 'node_modules/a')
  await link('b@2/node_modules/b', 'node_modules/b')
  await link('b@1/node_modules/b', `${store}/a@1/node_modules/b`)
  await link('a@1/node_modules/a', `${store}/b@1/node_modules/a`)
  const { read, packed } = await roundTrip(t, folder)
  t.equal(await read('node_modules/b/index.js'), 'b2')
  t.equal(await read('node_modules/a/node_modules/b/index.js'), 'b1')
  t.equal(packed.files, 4, 'what is found above is not there again')
})

/**
 * `portable` has unusual file names that frameworks and editors use. `local` has names that are invalid on some
 * platforms, such as Windows.
 */
const portable = ['@lib/helper.js', '@x.js', '[id].js', '+page.js', '$schema.js', '(group)/page.js', '#x.js', ' x', 'ü']
const local = [
  'a:b',
  'what?',
  'C:/x',
  String.raw`back\slash`,
  'nul.txt',
  'dot.',
  'blank ',
  'two\nlines',
  `${'deep/'.repeat(70)}x`,
  'README',
  'readme',
  `${'ü'.repeat(120)}/${'あ'.repeat(80)}`,
]

t.test('packs and unpacks files with unusual names', { skip: process.platform !== 'linux' }, async (t) => {
  for (const name of [...portable, ...local]) {
    const folder = await tempFolder(t)
    await write(folder, { 'worker.js': '', [name]: name })
    t.equal(await (await roundTrip(t, folder)).read(name), name, JSON.stringify(name))
  }
  const folder = await tempFolder(t)
  await write(folder, Object.fromEntries([...portable, ...local, 'worker.js'].map((name) => [name, name])))
  t.equal((await roundTrip(t, folder)).packed.files, portable.length + local.length + 1)
})

long(`release ${previousRelease.version} can unpack an archive with unusual but portable file names`, async (t) => {
  const before = (await import(join(await releasedPackage(), 'dist/lib/apps/bundle/unpack.js'))) as {
    unpack: typeof unpack
  }
  const folder = await tempFolder(t)
  await write(folder, Object.fromEntries([...portable, 'worker.js'].map((name) => [name, name])))
  const { to, read } = await roundTrip(t, folder, before.unpack)
  for (const name of portable) t.equal(await read(name), name, to)
})

t.test("reports which file can't be packed", async (t) => {
  const folder = await tempFolder(t)
  await write(folder, { 'a.js': 'a' })
  await symlink('..', join(folder, 'up'))
  const inner = join(folder, 'inner')
  await mkdir(inner)
  await symlink('.', join(inner, 'self'))
  await t.rejects(packApp(inner), { code: 'ERR_VALUE', message: /^self is a link to one of its parent directories/ })
  const broken = await tempFolder(t)
  await symlink('nothing', join(broken, 'gone'))
  await t.rejects(packApp(broken), { code: 'ERR_VALUE', message: /^gone is a broken link/ })
  // Windows doesn't allow the remaining names.
  if (isWindows) return
  const odd = await tempFolder(t)
  await write(odd, { [`${'x'.repeat(99)}\n`]: '' })
  await t.rejects(packApp(odd), {
    code: 'ERR_VALUE',
    message: /^x+\n contains a line break and is 100 bytes or longer: it/,
  })
  const old = await tempFolder(t)
  await writeFile(Buffer.concat([Buffer.from(`${old}/b`), Buffer.from([0xfc]), Buffer.from('ro.js')]), '')
  await t.rejects(packApp(old), { code: 'ERR_VALUE', message: /^b\uFFFDro\.js has a name that is not UTF-8: it/ })
})
