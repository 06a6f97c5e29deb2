import t, { type Test } from 'tap'
import { Script, scriptFile, sourceOf } from '../fixtures/script.js'

/** Fake timers are global, and the peers lose their timers with them. So each case has a process of its own. */
async function underFakeTimers(t: Test, before: string, stop: string) {
  const code = `
    import { mock } from 'node:test'
    import { setImmediate as turn } from 'node:timers/promises'
    import { Telepathine } from '${sourceOf('telepathine')}'
    import { Dispatcher } from '${sourceOf('telepathine/work')}'

    const first = await new Telepathine(0).start().ready()
    const second = await new Telepathine(0, [first.name]).start().joined()
    const [work, caller] = [first, second].map((peer) => new Dispatcher(peer))
    let finish
    const withdraw = work.serve('slow', () => new Promise((resolve) => (finish = resolve)))
    while (first.livePeers().length === 0 || caller.workers('slow').length === 0) await turn()
    ${before}
    const nextTurn = turn('waits')
    mock.timers.enable()
    console.log(await Promise.race([${stop}.then(() => 'ended'), nextTurn]))
    process.exit()`
  const script = new Script(t, await scriptFile(t, code))
  await script.ended
  return script.lines[0]
}

t.test('an unused worker beside another peer stops under fake timers', async (t) => {
  t.equal(await underFakeTimers(t, '', 'work.stop()'), 'ended')
})

t.test('a withdrawal with a running call ends under fake timers', async (t) => {
  const before = `caller.request('slow'); while (finish === undefined) await turn(); finish()`
  t.equal(await underFakeTimers(t, before, 'withdraw()'), 'ended')
})
