//! Asks again and again whether the zone would survive the loss that it must, and tells its leader for the health check.

use crate::health::capacity::loss_of;
use crate::machine::MemberHandle;
use crate::member::MemberInput;
use crate::methods::{Reply, Request};
use ashlar_proto::v1;
use std::time::Duration;
use tokio::time::Instant;

const EVERY_MIN: Duration = Duration::from_secs(3);
/// The questions take at most this share of one core.
const BUSY_ONE_IN: u32 = 50;

pub(crate) async fn watch(member: MemberHandle) {
    let mut took = Duration::ZERO;
    loop {
        tokio::time::sleep(EVERY_MIN.max(took * BUSY_ONE_IN).min(EVERY_MIN * 100)).await;
        let (began, loss) = (Instant::now(), member.members().required_loss.map(loss_of));
        if loss.is_some() && member.leadership().borrow().serving {
            let request =
                Request::WhatIf(v1::WhatIfRequest { loss: loss.clone(), ..Default::default() });
            if let Ok(Reply::WhatIf(v1::WhatIfResponse { verdict, finding, spare_bytes, .. })) =
                member.call(request, Default::default(), EVERY_MIN).await
            {
                member.input(MemberInput::Survival(Box::new(v1::SurvivalSummary {
                    loss,
                    verdict,
                    finding,
                    spare_bytes,
                    lasts_millis: None,
                })));
            }
        }
        took = began.elapsed();
    }
}
