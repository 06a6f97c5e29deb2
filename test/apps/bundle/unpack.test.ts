import { existsSync } from 'node:fs'
import { readFile, readdir, readlink, realpath, stat } from 'node:fs/promises'
import { basename, dirname, join } from 'node:path'
import { gzipSync } from 'node:zlib'
import t from 'tap'
import { unpack } from '../../../lib/apps/bundle/unpack.js'
import { archiveOf, type Entry, tarOf } from '../fixtures/archive.js'
import { isWindows } from '../../fixtures/platform.js'

const good: Entry = { path: 'counter.js', body: 'process.on("message", () => {})' }

t.test('unpacks files and directories unchanged', async (t) => {
  const entries: Entry[] = [
    { path: 'lib/', type: 'Directory', mode: 0o755 },
    { path: 'lib/run.sh', body: '#!/bin/sh\n', mode: 0o4755 },
    good,
    { path: `deep/${'x'.repeat(120)}/${'y'.repeat(120)}.js`, body: 'long', pax: true },
  ]
  const { archive, manifest, to } = await archiveOf(t, tarOf(entries), 3)
  await unpack(archive, to, manifest)
  t.equal(await readFile(join(to, 'counter.js'), 'utf8'), good.body)
  if (!isWindows) t.equal((await stat(join(to, 'lib/run.sh'))).mode & 0o7777, 0o755 & ~process.umask(), 'no setuid')
  t.equal(await readFile(join(to, entries[3]?.path ?? ''), 'utf8'), 'long')
})

const hostile: Readonly<Record<string, readonly Entry[]>> = {
  'a symlink that points outside it': [good, { path: 'evil', type: 'SymbolicLink', linkpath: '/etc/passwd' }],
  'a symlink that points inside it': [good, { path: 'evil', type: 'SymbolicLink', linkpath: 'counter.js' }],
  'a hard link': [good, { path: 'evil', type: 'Link', linkpath: '/etc/passwd' }],
  'a file whose path goes through a symlink': [
    { path: 'evil', type: 'SymbolicLink', linkpath: '/tmp' },
    { path: 'evil/x', body: 'x' },
  ],
  'a device file': [good, { path: 'evil', type: 'CharacterDevice' }],
  'a named pipe': [good, { path: 'evil', type: 'FIFO' }],
  'an unsupported file type': [good, { path: 'evil', type: 'ContiguousFile', body: 'x' }],
  'a path that starts with ".."': [good, { path: '../evil', body: 'x' }],
  '".." in the middle of a path': [good, { path: 'a/../../evil', body: 'x' }],
  'a ".." path in an extended header': [good, { path: '../evil', body: 'x', pax: true }],
  'an absolute path': [good, { path: '/tmp/evil', body: 'x' }],
  'a duplicate file': [good, good],
  'a path that is both a file and a directory': [good, { path: 'counter.js/x', body: 'x' }],
  'a path that is too long': [good, { path: `${'a/'.repeat(2_048)}x`, body: 'x', pax: true }],
  'a directory named ".."': [good, { path: '../', type: 'Directory' }],
}

for (const [what, entries] of Object.entries(hostile)) {
  t.test(`rejects an archive with ${what} and leaves no files behind`, async (t) => {
    const { archive, manifest, to, folder } = await archiveOf(t, tarOf(entries), 2)
    await t.rejects(unpack(archive, to, manifest), { code: 'ERR_DENIED', message: /^the archive was rejected: / })
    t.notOk(existsSync(to))
    t.notOk(existsSync(join(folder, 'evil')))
    t.notOk(existsSync('/tmp/evil'))
  })
}

t.test('rejects an archive whose size or file count differs from the manifest', async (t) => {
  const tar = tarOf([good, { path: 'zeros', body: Buffer.alloc(1 << 20) }])
  const { archive, manifest, to } = await archiveOf(t, tar, 2)
  const wrong = [
    [{ files: 1 }, /exceeds the 1 files declared in the manifest/],
    [{ files: 3 }, /must contain 3 files, got 2/],
    [{ unpackedBytes: tar.length - 1 }, /larger than the manifest says/],
    [{ unpackedBytes: tar.length + 1 }, /must have \d+ bytes, got/],
  ] as const
  for (const [change, message] of wrong) {
    await t.rejects(unpack(archive, to, { ...manifest, ...change }), { code: 'ERR_DENIED', message })
    t.notOk(existsSync(to))
  }
})

t.test('leaves no file open when it rejects an archive midway', { skip: !existsSync('/proc/self/fd') }, async (t) => {
  const tar = tarOf([good, { path: 'zeros', body: Buffer.alloc(1 << 20) }])
  const { archive, manifest, to } = await archiveOf(t, tar, 2)
  await t.rejects(unpack(archive, to, { ...manifest, unpackedBytes: 1 << 19 }), { code: 'ERR_DENIED' })
  const targets = await Promise.all(
    (await readdir('/proc/self/fd')).map((fd) => readlink(`/proc/self/fd/${fd}`).catch(() => '')),
  )
  const real = join(await realpath(dirname(to)), basename(to))
  t.strictSame(
    targets.filter((target) => target.startsWith(real)),
    [],
  )
})

t.test('rejects an archive that is double-compressed, truncated or not a tar file', async (t) => {
  const tar = tarOf([good])
  const twice = await archiveOf(t, tar, 1, gzipSync(gzipSync(tar)))
  await t.rejects(unpack(twice.archive, twice.to, { ...twice.manifest, unpackedBytes: 1e6 }), /must be a plain tar/)
  for (const packed of [gzipSync(tar).subarray(0, 40), Buffer.from('garbage'), gzipSync(Buffer.from('garbage'))]) {
    const { archive, manifest, to } = await archiveOf(t, tar, 1, packed)
    await t.rejects(unpack(archive, to, manifest), { code: 'ERR_DENIED' })
    t.notOk(existsSync(to))
  }
  const lying = tarOf([{ ...good, size: 1e6 }])
  const { archive, manifest, to } = await archiveOf(t, lying, 1)
  await t.rejects(unpack(archive, to, manifest), { code: 'ERR_DENIED' })
})
