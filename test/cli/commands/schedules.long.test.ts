import t from 'tap'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { queued } from '../../http/fixtures/queued.js'
import { telepathine } from '../fixtures/run.js'

t.setTimeout(fileTimeoutMs)

t.test('lists, runs, pauses, resumes and removes schedules', async (t) => {
  const { peer, work } = await queued(t, { http: { token: 'long-secret' } })
  const run = (...args: string[]) =>
    telepathine(t, ['schedules', peer.name, ...args], { TELEPATHINE_TOKEN: 'long-secret' })
  await work.schedule('a/b', '0 3 1 1 *', undefined, { timeZone: 'Europe/Berlin' })
  await work.schedule('poll', 86_400_000)
  const year = new Date().getUTCFullYear() + 1
  const table = (await run()).stdout
  t.match(table, /^JOB +WHEN +NEXT +LAST +OUTCOME\n/)
  t.match(table, new RegExp(`^a/b +0 3 1 1 \\* Europe/Berlin +${year}-01-01T02:00:00Z +- +-$`, 'm'))
  t.match(table, /^poll +every 86400000 ms +\d{4}-\d\d-\d\dT00:00:00Z +- +-$/m)
  work.serve('a/b', () => 'done', { durable: true })
  const { stdout } = await run('--run', 'a/b')
  t.equal(await work.outcome(stdout.trim()), 'done')
  t.match((await run()).stdout, /^a\/b .* done$/m)
  t.match(JSON.parse((await run('--run', 'a/b', '--json')).stdout), { token: String })
  t.strictSame(await run('--pause', 'a/b'), { code: 0, stdout: '', stderr: '' })
  t.match((await run()).stdout, /^a\/b .* paused /m)
  t.match(await run('--resume', 'a/b'), { code: 0 })
  t.match(await run('--remove', 'a/b'), { code: 0 })
  t.match(JSON.parse((await run('--json')).stdout), [{ name: 'poll', isPaused: false }])
  t.strictSame(await run('--run', 'a/b'), { code: 1, stdout: '', stderr: 'telepathine: no schedule has this name\n' })
  await work.schedule('poll', 3_600_000, undefined, { id: 'hourly' })
  t.match((await run()).stdout, /^ID +JOB +WHEN .*\nhourly +poll +every 3600000 ms .*\npoll +poll /)
})
