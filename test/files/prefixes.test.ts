import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { FileInput, FileOutput, FileSync } from '../../lib/files/index.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { emptyFolder, filesOf } from './fixtures/disk.js'
import { Peers } from './fixtures/peers.js'

for (const [First, Second, keyPrefix] of [
  [FileSync, FileSync, 'file:'],
  [FileSync, FileInput, 'file:keys/'],
  [FileSync, FileOutput, 'file:'],
  [FileOutput, FileSync, 'file'],
  [FileInput, FileInput, 'file:'],
  [FileOutput, FileOutput, 'file:keys/'],
] as const) {
  t.test(`rejects a ${Second.name} with the prefix ${keyPrefix} while a ${First.name} is open`, async (t) => {
    const [peers, folder] = [new Peers(), await emptyFolder(t)]
    const { peer } = peers.add('a')
    peers.add('b').set(`${keyPrefix}remote`, { data: '', time: 1 })
    writeFileSync(join(folder, 'secret'), '')
    const first = await new First(peer, await emptyFolder(t), {}).ready()
    const second = new Second(peer, folder, { keyPrefix })
    second.on('error', () => undefined)
    await t.rejects(second.ready(), { code: 'ERR_OPTION', message: /both use the keyPrefix "file:?"/ })
    await second.close()
    t.notOk(peer.keys().some((key) => key.endsWith('secret')))
    t.strictSame(await filesOf(folder), { secret: '' })
    const closing = first.close()
    await using _third = await new Second(peer, folder, { keyPrefix }).ready()
    await closing
  })
}

for (const [First, Second, keyPrefix, name, count] of [
  [FileOutput, FileOutput, 'file:', '', 1],
  [FileSync, FileSync, 'keys:', '', 0],
  [FileOutput, FileInput, 'file:', '', 0],
  [FileInput, FileInput, 'file:', 'x', 0],
] as const) {
  t.test(`${Second.name} (/${name}, ${keyPrefix}) opens after ${First.name} with ${count} warnings`, async (t) => {
    const [{ peer }, folder] = [new Peers().add('a'), await emptyFolder(t)]
    writeFileSync(join(folder, 'x'), '')
    await using _first = await new First(peer, await emptyFolder(t), {}).ready()
    const open = async () => (await new Second(peer, join(folder, name), { keyPrefix }).ready()).close()
    t.equal((await captureWarnings(open)).filter((text) => text.includes('keyPrefix "file:"')).length, count)
  })
}

for (const isFileFirst of [true, false]) {
  t.test(
    `a single file can't share the prefix of a FileSync that opens ${isFileFirst ? 'later' : 'first'}`,
    async (t) => {
      const [{ peer }, folder, key] = [new Peers().add('a'), await emptyFolder(t), join(await emptyFolder(t), 'key')]
      writeFileSync(key, '')
      const open = (isFile: boolean) => (isFile ? new FileInput(peer, key) : new FileSync(peer, folder))
      await using _first = await open(isFileFirst).ready()
      await using second = open(!isFileFirst)
      second.on('error', () => undefined)
      await t.rejects(second.ready(), { code: 'ERR_OPTION', message: /both use the keyPrefix "file:"/ })
    },
  )
}

t.test('a directory that failed to start releases its prefix', async (t) => {
  const [{ peer }, folder] = [new Peers().add('a'), await emptyFolder(t)]
  writeFileSync(join(folder, 'file'), '')
  await using failed = new FileSync(peer, join(folder, 'file/below')).on('error', () => undefined)
  await t.rejects(failed.ready(), { code: 'ENOTDIR' })
  await using second = new FileSync(peer, join(folder, 'other'))
  await t.resolves(second.ready())
})
