"""The disturbances that a seed chooses from. Most only set a trap, which the next orders lead a worker into."""

import logging
import signal
import time
from functools import partial
from random import Random

from tests.simulation.processor.plan import ADDED_STEP_S, GROUP, RETURNS, TIMEOUT_S

_logger = logging.getLogger("search")

_COMMIT_APIS = ("AddPartitionsToTxn", "Produce", "AddOffsetsToTxn", "TxnOffsetCommit", "EndTxn")
_OTHER_APIS = ("InitProducerId", "OffsetFetch", "ListOffsets", "Fetch")


class Faults:
    """The faults of one seed. With a database, create it once the group has stored a position there."""

    def __init__(self, service):
        self._service = service
        self._plan = service.plan
        self._broker = service.broker
        self._orders = service.orders
        self._workers = service.workers
        self._random = Random(f"faults {service.plan.seed}")
        self._backups = [service.checked_snapshot()]
        group_apis = ("ConsumerGroupHeartbeat",) if self._plan.protocol == "consumer" else ("JoinGroup", "SyncGroup")
        if self._plan.is_mixed:
            group_apis += ("ConsumerGroupHeartbeat",)
        self._join_api = group_apis[0]
        self._apis = (*_COMMIT_APIS, *_COMMIT_APIS, "EndTxn", *_OTHER_APIS, *group_apis)

    def choose(self, count):
        """Return the methods to call in turn."""
        weights = {
            self.kill: 5,
            self.freeze: 3,
            self.terminate: 2,
            self.lose_request: 1,
            self.lose_response: 3,
            self.rebalance: 1,
            self.restart_broker: 1,
            self.stall_broker: 1,
            self.grow: 1,
            self.grow_during_assignment: 2,
            self.scale_out: 3,
        }
        if self._plan.kind != "blocks":
            weights[self.redrive] = 2
        if self._plan.has_deploys:
            weights |= {self.deploy_step: 5, self.deploy_topic: 4}
        if self._plan.database:
            weights |= {self.back_up: 2, self.restore: 1, self.fail_over: 4}
        if self._plan.database.startswith("postgresql"):
            weights[self._service.database.disconnect_workers] = 2
        return self._random.choices(list(weights), list(weights.values()), k=count)

    def clear(self):
        self._service.shared.calls_until_signal = 0
        self._broker.faults.clear()

    # --- workers ---

    def kill(self):
        self._signal(signal.SIGKILL)

    def freeze(self):
        self._signal(signal.SIGSTOP)

    def terminate(self):
        self._signal(signal.SIGTERM)

    def _signal(self, number):
        if self._random.random() < 0.3:
            self._signal_in_handler(number)
        else:
            self._signal_at_request(number, self._random.choice(self._apis))

    def _signal_in_handler(self, number):
        self._service.shared.signal = number
        self._service.shared.calls_until_signal = self._random.randint(1, 8)

    def _signal_at_request(self, number, api):
        """Signal the first worker that sends a request. The broker then executes that request, or drops it."""
        struck = []

        def strike(name, _request):
            if struck:
                return False
            struck.append(name)
            _logger.info("Worker %s gets %s at %s.", name, number.name, api)
            self._workers.send(name, number)
            return True

        inject = self._random.choice([self._broker.faults.drop, partial(self._broker.faults.delay, delay_ms=0)])
        for name in self._workers.names:
            for client_id in self._plan.client_ids(name):
                inject(api, client_id=client_id, when=partial(strike, name), times=1)

    # --- releases ---

    def deploy_step(self):
        """Add or remove the last step, first on a canary. Half of these deploys are then rolled back."""
        steps_s = self._plan.steps_s
        old = self._workers.release.get("steps_s", steps_s)
        new = (*steps_s, ADDED_STEP_S) if old == steps_s else steps_s
        self._deploy(self._workers.names[:1], steps_s=new)
        self._deploy(self._workers.names, steps_s=self._random.choice([old, new]))

    def deploy_topic(self):
        """Add a topic, roll that back while its retries wait, and add it again."""
        if self._workers.was_restored:  # a refill without the topic would leave out its rows
            self._orders.place_one_in_each_partition()
            self._service.wait_until(self._orders.are_consumed, "the refill before a rollback")
        if RETURNS not in self._orders.topics:
            self._orders.add_topic(RETURNS, partitions=2)
            self._deploy(self._workers.names, reads_returns=True)
        self._orders.place()
        self._workers.watch(self._random.choice([0.1, 0.5]))
        self._deploy(self._workers.names[: self._random.randint(1, self._plan.workers)], reads_returns=False)
        self._deploy(self._workers.names, reads_returns=True)

    def _deploy(self, names, **changes):
        """Restart some workers with a changed release, one after another, while orders arrive."""
        self._workers.release = self._workers.release | changes
        for name in names:
            self._workers.restart(name)
            self._orders.place()
        self._service.wait_at_most(TIMEOUT_S, self._service.is_group_settled)
        self._workers.watch(self._random.choice([0, 1.5]))

    # --- the broker ---

    def lose_request(self):
        self._lose(self._broker.faults.drop)

    def lose_response(self):
        self._lose(self._broker.faults.drop_response)

    def _lose(self, inject):
        api = self._random.choice(self._apis)
        times = self._random.choice([1, 1, 2, 5])
        _logger.info("The fault applies to %s, %d times.", api, times)
        inject(api, times=times)

    def rebalance(self):
        self._orders.committed_offsets()  # a restarted broker loads the group for this request
        self._broker.faults.rebalance(GROUP)

    def restart_broker(self):
        self._orders.disconnect()
        self._broker.kill()
        self._workers.watch(self._random.choice([0, 0, TIMEOUT_S + 1]))
        self._broker.restart()

    def stall_broker(self):
        """Block the broker's event loop, so that clients give up on requests that it executes later."""
        seconds = self._random.uniform(0.9, 1.5) * TIMEOUT_S
        api = self._random.choice(self._apis)

        def stall(_request):
            _logger.info("The broker stalls for %.1f s at %s.", seconds, api)
            time.sleep(seconds)
            return True

        self._broker.faults.delay(api, 0, when=stall, times=1)

    # --- the input ---

    def grow(self):
        """Add a partition, or a topic that matches the subscription."""
        topics = list(self._orders.topics)
        if self._plan.has_pattern and self._random.random() < 0.6:
            self._orders.add_topic(f"orders.{len(topics)}", partitions=1)
        else:
            self._orders.add_partition(self._random.choice(topics))

    def grow_during_assignment(self):
        """Keep the workers in `on_assign` until librdkafka notices the growth. It then rejoins without a revocation."""
        delay = self._broker.faults.delay
        members = self._plan.workers
        # In an assignment, a processor reads the group's offsets, and then those of the log.
        with delay("OffsetFetch", 0) as assigning, delay("ListOffsets", 4_500, when=lambda _: assigning.hits) as slow:
            self.rebalance()
            self._service.wait_at_most(2 * TIMEOUT_S if self._plan.protocol == "eager" else 0, lambda: slow.hits)
            rejoin = delay(self._join_api, self._random.choice([0, 1_500, 2_500]), times=members)
            self.grow()
            self._orders.place()
            self._service.wait_at_most(TIMEOUT_S, lambda: rejoin.hits)

    def scale_out(self):
        """Add workers during a slow call, and then grow the input, so that librdkafka rejoins in the background.

        The group first shrinks to one worker, because otherwise it may have no partition to move. A worker with
        concurrent calls keeps polling, so it is inside `on_revoke` when the input grows. Any other has that queued.
        """
        service = self._service
        shared = service.shared
        self._workers.stop(self._random.sample(self._workers.names, self._plan.workers - 1), signal.SIGTERM)
        service.wait_at_most(3 * TIMEOUT_S, lambda: len(self._workers.running) == 1 and service.is_group_settled())
        service.wait_at_most(TIMEOUT_S, service.has_caught_up)
        shared.has_held_work = False
        shared.is_work_held = True
        self._orders.place_one_in_each_partition()
        service.wait_at_most(TIMEOUT_S, lambda: shared.has_held_work)
        if self._plan.is_mixed and self._random.random() < 0.5:
            self.grow()  # the growth and the new member can then share one generation
        self._workers.start_all()
        service.wait_at_most(TIMEOUT_S, service.has_all_members)
        self._workers.watch(1)  # the first worker learns of the rebalance from its next heartbeat
        for _ in range(self._random.choice([1, 1, 2])):
            self.grow()
            self._workers.watch(self._random.choice([1, 2.5, 2.5]))
        shared.is_work_held = False

    def redrive(self):
        """Send the letters back, usually after a fix of the handler. Another fault may interrupt the command."""
        if self._random.random() < 0.7:
            self._service.shared.fixed_below = len(self._orders.placed)
        self._workers.redrive()

    # --- the database ---

    def back_up(self):
        self._backups.append(self._service.checked_snapshot())

    def fail_over(self):
        """Put an earlier state back under the running workers, and perhaps interrupt their refill."""
        del self._backups[self._random.randint(1, len(self._backups)) :]
        self._service.checked_snapshot()
        self._workers.was_restored = True
        self._service.wait_until(partial(self._service.database.try_restore, self._backups[-1]), "the database's lock")
        if number := self._random.choice([None, None, signal.SIGKILL, signal.SIGSTOP]):
            self._signal_in_handler(number)

    def restore(self):
        """Follow the guide's steps for a restore, except that the workers are killed."""
        self._workers.kill_all()
        self.fail_over()
        self._workers.start_all(refill=True)
