import { chmodSync, mkdirSync, statSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { FileInput, FileOutput, FileSync } from '../../lib/files/index.js'
import { until } from '../fixtures/until.js'
import { emptyFolder, filesOf } from './fixtures/disk.js'
import { Peers } from './fixtures/peers.js'
import { isWindows } from '../fixtures/platform.js'

for (const [From, To] of [
  [FileInput, FileOutput],
  [FileSync, FileSync],
] as const) {
  t.test(`${To.name} mirrors the permissions of the source directories`, { skip: isWindows }, async (t) => {
    const [from, to] = [await emptyFolder(t), join(await emptyFolder(t), 'copy')]
    const modeOf = (name: string) => statSync(join(to, name)).mode & 0o777
    mkdirSync(join(from, 'keys/old'), { recursive: true })
    chmodSync(join(from, 'keys'), 0o710)
    writeFileSync(join(from, 'keys/old/key'), 'secret')
    symlinkSync('keys/old/key', join(from, 'link'))
    const peers = new Peers()
    await using _from = await new From(peers.add('a').peer, from, { settleMS: 5 }).ready()
    await using _to = await new To(peers.add('b').peer, to).ready()
    await until(async () => 'keys/old/key' in (await filesOf(to)))
    t.strictSame([modeOf(''), modeOf('keys')], [0o700, 0o710])
    if (From === FileInput) t.equal(modeOf('link'), 0o640, 'the copy of a link is protected by its own mode')
    for (const mode of [0o700, 0o755]) {
      chmodSync(join(from, 'keys'), mode)
      await until(() => modeOf('keys') === mode)
    }
    chmodSync(from, 0o750)
    await until(() => modeOf('') === 0o750)
  })
}
