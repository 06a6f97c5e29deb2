import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { FileInput, FileOutput, FileSync } from '../../lib/files/index.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { emptyFolder } from './fixtures/disk.js'
import { Peers } from './fixtures/peers.js'

for (const [First, Second, keyPrefix, name, count] of [
  [FileSync, FileSync, 'file:', '', 1],
  [FileSync, FileInput, 'file:keys/', '', 1],
  [FileInput, FileInput, 'file:', '', 1],
  [FileOutput, FileOutput, 'file:', '', 1],
  [FileSync, FileSync, 'keys:', '', 0],
  [FileOutput, FileInput, 'file:', '', 0],
  [FileInput, FileInput, 'file:', 'x', 0],
] as const) {
  t.test(`${count} warnings if ${Second.name} (/${name}, ${keyPrefix}) opens after ${First.name}`, async (t) => {
    const [{ peer }, folder] = [new Peers().add('a'), await emptyFolder(t)]
    writeFileSync(join(folder, 'x'), '')
    const first = await new First(peer, await emptyFolder(t), {}).ready()
    const open = (path: string) =>
      captureWarnings(async () => (await new Second(peer, path, { keyPrefix }).ready()).close())
    t.equal((await open(join(folder, name))).filter((text) => text.includes('keyPrefix "file:"')).length, count)
    await first.close()
    t.strictSame(await open(await emptyFolder(t)), [], 'a closed directory is ignored')
  })
}
