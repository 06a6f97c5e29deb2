import t from 'tap'
import { running } from '../apps/fixtures/runners.js'

t.test('known issue: Swapped listener responses', async (t) => {
  /** Returns what the second of two tasks receives from a listener with this body. */
  const second = async (body: string, { streams = false, isPush = false, reply = 'process.send' }) => {
    const program = `const waiting = []
      process.on('message', (id) => {
        const reply = ${reply}
        waiting.push(() => reply(id))
        ${body}
      })`
    const { ask } = await running(t, program, { idleMS: 500 })
    void ask('a', { streams: streams && !isPush, isPush })
    return ask('b', { streams })
  }
  const limiter = `if (id === 'b') waiting.shift()(), setTimeout(waiting.shift(), 1_500)`
  const batch = `if (id === 'b') waiting.forEach((run) => run())`
  const progress = `reply('queued'); ${batch}`
  t.equal(await second(limiter, {}), 'a')
  t.strictSame(await second(progress, { streams: true }), ['queued', 'a', 'b'])
  t.strictSame(await second(batch, { streams: true, isPush: true }), ['a', 'b'])

  const reply = 'process.send.forTask()'
  t.equal(await second(limiter, { reply }), 'b', 'not with forTask()')
  t.strictSame(await second(progress, { streams: true, reply }), ['queued', 'b'])
  t.strictSame(await second(batch, { streams: true, isPush: true, reply }), ['b'])
})
