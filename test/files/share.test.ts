import { writeFileSync } from 'node:fs'
import { mkdir, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { spy } from 'sinon'
import t from 'tap'
import { FileInput, FileOutput, FileSync } from '../../lib/files/index.js'
import { Telepathine } from '../../lib/index.js'
import { until } from '../fixtures/until.js'
import { emptyFolder, filesOf } from './fixtures/disk.js'

/** Starts three real peers on loopback and waits until they have discovered each other. */
async function cluster(): Promise<Telepathine[]> {
  const first = await new Telepathine(0).start().ready()
  const others = await Promise.all([0, 1].map(() => new Telepathine(0, [first.name]).start().ready()))
  const peers = [first, ...others]
  await until(() => peers.every((peer) => peer.livePeers().length === 2))
  return peers
}

t.test('replicates a directory and its changes to other peers byte for byte', async (t) => {
  const peers = await cluster()
  const source = await emptyFolder(t)
  const all = Buffer.from(Array.from({ length: 100_000 }, (_, i) => (i * 31) % 251))
  await mkdir(join(source, 'deep/ü'), { recursive: true })
  await writeFile(join(source, 'deep/ü/all.bin'), all)
  await writeFile(join(source, 'empty'), '')
  await writeFile(join(source, 'megabyte'), Buffer.alloc(1 << 20, 'm'))
  const targets = [await emptyFolder(t), await emptyFolder(t)] as const
  const input = new FileInput(peers[0] as Telepathine, source)
  const outputs = targets.map((target, i) => new FileOutput(peers[i + 1] as Telepathine, target))
  for (const target of targets) {
    await until(async () => Object.keys(await filesOf(target)).length === 3)
    t.strictSame(await filesOf(target), await filesOf(source))
  }
  await writeFile(join(source, 'empty'), 'no more')
  await rm(join(source, 'deep'), { recursive: true })
  for (const target of targets) {
    await until(
      async () =>
        Object.keys(await filesOf(target))
          .sort()
          .join() === 'empty,megabyte',
    )
    await until(async () => (await filesOf(target))['empty'] === 'no more')
  }
  for (const share of [input, ...outputs]) await share.close()
  for (const peer of peers) await peer.stop()
})

t.test('directories stay in sync when the publishing peer leaves and returns', async (t) => {
  const peers = await cluster()
  const [first, second, third] = peers as [Telepathine, Telepathine, Telepathine]
  const folders = [await emptyFolder(t), await emptyFolder(t), await emptyFolder(t)] as const
  const syncs = peers.map((peer, i) => new FileSync(peer, folders[i] as string, { settleMS: 50 }))
  for (const sync of syncs) await sync.ready()
  await writeFile(join(folders[2], 'x'), 'from the third')
  for (const folder of folders) await until(async () => (await filesOf(folder))['x'] === 'from the third')

  await third.stop()
  await syncs[2]?.close()
  await until(() => [first, second].some((peer) => peer.keys().includes('file:x')))
  await writeFile(join(folders[0], 'x'), 'from the first')
  await until(async () => (await filesOf(folders[1]))['x'] === 'from the first')

  const again = await new Telepathine(third.port, [second.name]).start().ready()
  const sync = new FileSync(again, folders[2], { settleMS: 50 })
  await until(async () => (await filesOf(folders[2]))['x'] === 'from the first')
  for (const each of [...syncs, sync]) await each.close()
  for (const peer of [first, second, again]) await peer.stop()
})

t.test('changes made while the peer is stopped are published on restart, or reported on close()', async (t) => {
  const peers = await cluster()
  const [first, second] = peers as [Telepathine, Telepathine]
  const [source, target] = [await emptyFolder(t), await emptyFolder(t)]
  const input = new FileInput(first, source, { settleMS: 20 })
  const output = new FileOutput(second, target)
  await input.ready()
  await first.stop()
  const errors: unknown[] = []
  input.on('error', (error: NodeJS.ErrnoException) => errors.push(error.code))
  const update = spy(input as unknown as { update(name: string): Promise<void> }, 'update')
  writeFileSync(join(source, 'x'), 'x')
  await until(() => update.calledWith('x'))
  await t.rejects(update.lastCall.returnValue, { code: 'ERR_STOPPED' })
  await first.start().ready()
  await until(async () => (await filesOf(target))['x'] === 'x')
  await output.close()
  for (const peer of peers) await peer.stop()
  writeFileSync(join(source, 'x'), 'too late')
  await input.close()
  t.strictSame(errors, ['ERR_STOPPED'])
})
