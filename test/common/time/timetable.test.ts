import t from 'tap'
import { createTimetable, toISOTime, parseSchedule } from '../../../lib/common/time/timetable.js'

const now = Date.parse('2026-01-01T00:00Z')

async function next(value: unknown, timeZone: string | undefined, from: string, count: number): Promise<string[]> {
  const timetable = await createTimetable(await parseSchedule(value, timeZone, now))
  const times: string[] = []
  for (let at = timetable.next(Date.parse(from)); at !== undefined && times.length < count; at = timetable.next(at)) {
    times.push(toISOTime(at).slice(0, 16))
  }
  return times
}

t.test('a cron expression follows its time zone through both daylight saving time changes', async (t) => {
  const [spring, autumn] = ['2026-03-28T12:00Z', '2026-10-24T12:00Z']
  t.strictSame(await next('0 3 * * *', 'Europe/Berlin', spring, 2), ['2026-03-29T01:00', '2026-03-30T01:00'])
  t.strictSame(await next('30 2 * * *', 'Europe/Berlin', spring, 2), ['2026-03-29T01:00', '2026-03-30T00:30'])
  t.strictSame(await next('30 2 * * *', 'Europe/Berlin', autumn, 2), ['2026-10-25T00:30', '2026-10-26T01:30'])
  t.strictSame(await next('0 3 * * *', undefined, spring, 1), ['2026-03-29T03:00'], 'UTC on every machine')
})

t.test('an interval schedule fires at multiples of its interval, and a date schedule fires once', async (t) => {
  const from = '2026-01-01T00:00:30Z'
  t.strictSame(await next(60_000, undefined, from, 2), ['2026-01-01T00:01', '2026-01-01T00:02'])
  t.strictSame(await next(new Date('2026-02-01T00:00Z'), undefined, from, 2), ['2026-02-01T00:00'])
})

t.test('invalid schedules and time zones are rejected', async (t) => {
  const invalid = ['nope', '', '61 * * * *', '2026-01-01T00:00:00', 5, 1.5e3 + 0.5, Infinity, null, new Date(NaN), {}]
  for (const value of invalid) await t.rejects(parseSchedule(value, undefined, now), { code: 'ERR_OPTION' })
  await t.rejects(parseSchedule('* * * * *', 'Mars/Olympus', now), { code: 'ERR_OPTION', message: /^timeZone must be/ })
  await t.rejects(parseSchedule(60_000, 'Europe/Berlin', now), { code: 'ERR_OPTION', message: /^timeZone must be/ })
})

t.test('lists and ranges of hours are neither skipped nor repeated at daylight saving time changes', async (t) => {
  const [spring, autumn] = ['2026-03-28T22:00Z', '2026-10-24T22:00Z']
  t.strictSame(await next('0 2,14 * * *', 'Europe/Berlin', spring, 2), ['2026-03-29T01:00', '2026-03-29T12:00'])
  t.strictSame(await next('0 2,14 * * *', 'Europe/Berlin', autumn, 2), ['2026-10-25T00:00', '2026-10-25T13:00'])
  t.strictSame(await next('30 2-3 * * *', 'Europe/Berlin', autumn, 2), ['2026-10-25T00:30', '2026-10-25T02:30'])
  const hourly = ['2026-10-24T23:00', '2026-10-25T00:00', '2026-10-25T01:00', '2026-10-25T02:00']
  t.strictSame(await next('0 * * * *', 'Europe/Berlin', autumn, 4), hourly, 'a wildcard follows the real time')
})

t.test("a cron step with only a start value, such as 5/15, runs to the end of its field's range", async (t) => {
  const spellings = {
    '0/15 * * * *': '0-59/15 * * * *',
    '5/20 1,2/6 1/10 FEB/3 MON/2': '5-59/20 1,2-23/6 1-31/10 FEB-12/3 MON-6/2',
    '10/20 /5 * * * *': '10-59/20 */5 * * * *',
    '0 0 0 1 1 * 2030/2': '0 0 0 1 1 * 2030-9999/2',
  }
  for (const [written, cron] of Object.entries(spellings)) {
    t.strictSame(await parseSchedule(written, undefined, now), { cron, timeZone: 'UTC', written })
  }
  t.strictSame(await parseSchedule('*/5 1-9/2 * * *', undefined, now), { cron: '*/5 1-9/2 * * *', timeZone: 'UTC' })
  const times = ['2026-01-01T00:20', '2026-01-01T00:35', '2026-01-01T00:50', '2026-01-01T01:05']
  t.strictSame(await next('5/15 * * * *', undefined, '2026-01-01T00:10Z', 4), times)
  await t.rejects(parseSchedule('60/5 * * * *', undefined, now), { code: 'ERR_OPTION', message: /got "60\/5 / })
})

t.test('a cron expression that can never match is rejected', async (t) => {
  for (const cron of ['0 0 31 4 *', '0 0 30 2 *', '0 0 0 29 2 * 2027']) {
    await t.rejects(parseSchedule(cron, undefined, now), { code: 'ERR_OPTION', message: /an existing date/ }, cron)
  }
  await t.resolves(parseSchedule('0 0 0 1 1 * 2025', undefined, now), 'one that had its time stays valid')
})
