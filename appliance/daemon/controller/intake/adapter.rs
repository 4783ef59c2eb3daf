//! Connects the controller's input scheduler ([`Intake`](super::Intake)) to the workers, the kernel
//! ports and the member.

use super::Work;
use crate::common::clock;

use crate::daemon::controller::{Controller, ControllerError};
use holdfast_datapath::{PuntClass, WorkerEvent};
use holdfast_member::Input;
use holdfast_packet::Nanos;

struct Adapter<'a> {
    controller: &'a mut Controller,
    /// Whether a part of a flow table has arrived, which usually leads to a query for the next part.
    has_flows: bool,
}

impl Controller {
    /// Handles the workers' events, the frames that they pass up and the kernel's frames, within
    /// the time budget of one event loop iteration.
    pub(in crate::daemon::controller) fn handle_worker_events(
        &mut self,
    ) -> Result<(), ControllerError> {
        let mut intake = self.intake;
        intake.turn(&mut Adapter { controller: self, has_flows: false })?;
        self.intake = intake;
        Ok(())
    }
}

impl Work for Adapter<'_> {
    type Error = ControllerError;

    fn now(&self) -> Nanos {
        clock::now()
    }

    fn workers(&self) -> u32 {
        self.controller.parts.workers.count()
    }

    fn event(&mut self, worker: u32) -> Result<bool, ControllerError> {
        let Some(event) = self.controller.parts.workers.receive(worker) else { return Ok(false) };

        // The member must get every event, as it does in the simulator.
        self.has_flows |= matches!(event, WorkerEvent::Flows { .. });
        self.controller.handle(Input::Worker { worker, event })?;
        Ok(true)
    }

    fn awaits_answer(&self) -> bool {
        self.has_flows || self.controller.parts.member.is_handing_over()
    }

    fn listen_for_events(&mut self) -> bool {
        self.controller.parts.workers.listen_for_events()
    }

    fn listen_for_punts(&mut self) -> bool {
        let parts = &self.controller.parts;
        parts.workers.listen_for_punts() || parts.kernel_ports.has_unread()
    }

    fn punt(&mut self, worker: u32, class: PuntClass) -> Result<bool, ControllerError> {
        let controller = &mut *self.controller;
        // More replies to unauthenticated senders would displace the replies to established peers.
        let is_unauthenticated = matches!(class, PuntClass::IkeInit | PuntClass::IkeOther);
        if is_unauthenticated && controller.backlog.is_ike_congested() {
            return Ok(false);
        }
        let Some(frame) = controller.parts.workers.receive_punt(worker, class) else {
            return Ok(false);
        };
        let event = class.event(frame);
        if !matches!(class, PuntClass::InsideBgp | PuntClass::TestReply)
            && let WorkerEvent::Punt { side, frame } = &event
            && (controller.parts.kernel_ports.deliver(*side, frame)
                || controller.virtual_mac.take_reply(*side, frame))
        {
            return Ok(true);
        }
        controller.handle(Input::Worker { worker, event })?;
        Ok(true)
    }

    fn kernel_frames(&mut self) -> bool {
        let Controller { parts, backlog, .. } = &mut *self.controller;
        let has_unread = parts.kernel_ports.has_unread();
        for (side, frame) in parts.kernel_ports.frames() {
            backlog.push_from_kernel(side, frame);
        }
        has_unread
    }
}
