import t from 'tap'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { queued } from '../../http/fixtures/queued.js'
import { telepathine } from '../fixtures/run.js'

t.setTimeout(fileTimeoutMs)

t.test("lists entity keys in pages, and prints and deletes an entity's state", async (t) => {
  const { peer, work } = await queued(t, { http: { token: 'long-secret' } })
  const run = (...args: string[]) =>
    telepathine(t, ['entities', peer.name, 'note', ...args], { TELEPATHINE_TOKEN: 'long-secret' })
  const notes = new Entities(
    work,
    defineEntity('note', { state: () => [''], methods: { sign: (note) => note.state.push(note.key) } }),
  )
  await Promise.all(['..', 'a/b'].map((key) => notes.get(key).sign()))
  const first = await run('--limit', '1')
  t.match(first, { code: 0, stdout: '..\n', stderr: /more keys: add --from=\S+\n$/ })
  t.strictSame(await run(first.stderr.trim().split(' ').at(-1)!), { code: 0, stdout: 'a/b\n', stderr: '' })
  t.equal((await run('..')).stdout, '["",".."]\n')
  t.match(await run('--delete'), { code: 2, stderr: /--delete requires a key/ })
  t.strictSame(await run('a/b', '--delete'), { code: 0, stdout: '', stderr: '' })
  t.strictSame(await run('a/b'), { code: 1, stdout: '', stderr: 'telepathine: this key has no stored state\n' })
})
