import t from 'tap'
import { AppEventPublisher } from '../../../lib/apps/process/event-publisher.js'
import { Telepathine } from '../../../lib/index.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { clock } from '../fixtures/clock.js'

t.test("reports how many of an app's events couldn't be broadcast, and why", async (t) => {
  const printed: string[] = []
  const peer = new Telepathine(0, [], { maxValueBytes: 2_048 })
  const news = new AppEventPublisher(peer, clock, (app, line) => printed.push(`${app} ${line}`))
  const warnings = await captureWarnings(() => {
    for (const length of [1, 5_000, 5_000, 1]) news.send('zoo/w', 'x'.repeat(length))
    news.reportDropped()
    news.reportDropped()
  })
  t.equal(printed.length, 1)
  t.match(printed[0], /^zoo\/w … 2 messages without a task could not be sent: .*2,?048/)
  t.match(warnings, [/^zoo\/w: 2 messages/])
})
